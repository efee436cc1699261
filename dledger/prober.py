"""Measures this member's delays, exchanges them with the other voters, and gives all to the core.

It runs only while some member is active: its log grows, a disk call hangs, or it suspects a member.
So an idle group sets no timer and sends no frame for it.
"""

import logging
from collections import defaultdict
from collections.abc import Callable

from .client_reads import ClientReads
from .host import Host
from .ids import NEVER_MS, NodeId
from .meters import ROUND_MS, WINDOW_MS, CallMeter, LoopMeter, Recurring, TripMeter
from .peers import Peers
from .raft.comparison import Vitals
from .raft.core import RaftCore
from .raft.events import Event, Measured
from .rpc import probes
from .rpc.codec import Channel, Frame, Kind
from .rpc.greetings import announced
from .timers import Timers
from .trials import Trials

log = logging.getLogger(__name__)

# The pauses between the samples of the event loop. They differ, so that no periodic stall can stay
# between the samples.
_PAUSES_MS = 53, 131, 79, 113, 61, 149, 97, 107
# How long a member stays active after its log has grown.
_ACTIVE_MS = 3000


class Prober:
    """Samples the event loop ten times a second; in each round, probes the disk and the peers."""

    def __init__(
        self,
        core: RaftCore,
        peers: Peers,
        timers: Timers,
        host: Host,
        *,
        reads: ClientReads,
        fsyncs: CallMeter,
        step: Callable[[Event], None],
    ) -> None:
        self._core = core
        self._peers = peers
        self._timers = timers
        self._host = host
        self._reads = reads
        self._fsyncs = fsyncs
        self._step = step
        self._loop, self._read, self._fsync = LoopMeter(), Recurring(), Recurring()
        self._trips: defaultdict[NodeId, TripMeter] = defaultdict(TripMeter)
        self._rates: defaultdict[NodeId, Recurring] = defaultdict(lambda: Recurring(times=1))
        self._trials = Trials(timers, host)
        # By peer: its newest vitals, and when they arrived.
        self._received: dict[NodeId, tuple[Vitals, int]] = {}
        self._last_index = core.last_index
        self._grown_ms = self._round_ms = NEVER_MS
        self._samples = 0
        self._was_slow = False

    def wake(self) -> None:
        """Start to measure if a member is active; call it every second."""
        if "sample" not in self._timers and self._is_needed():
            self._read, self._fsync = Recurring(), Recurring()
            for meter in self._trips.values():
                meter.restart()
            self._plan_sample()

    def forget(self, peer: NodeId) -> None:
        """Forget a peer whose process has ended: the next one may run at another distance."""
        self._trips.pop(peer, None)
        self._rates.pop(peer, None)
        self._received.pop(peer, None)

    def on_frame(self, peer: NodeId, frame: Frame) -> None:
        """Handle a frame of `probes.KINDS`.

        Raises:
            FrameError: it is malformed.
        """
        if frame.kind is Kind.PROBE:
            self._send(peer, Channel.CONTROL, probes.encode_reply(probes.value_of(frame, int)))
        elif frame.kind is Kind.PROBE_REPLY:
            times_ms = probes.value_of(frame, int), self._host.mono_ms()
            self._trips[peer].answered(*times_ms)
            if peer != self._core.leader:
                self._trials.answered(*times_ms)
        else:
            self._received[peer] = probes.value_of(frame, Vitals), self._host.mono_ms()
            self.wake()

    def _send(self, peer: NodeId, channel: Channel, frame: bytes) -> None:
        link = self._peers.link_to(peer, channel)
        if link and link.peer and probes.PROBES_WORD in announced(link.peer).words:
            link.send(frame, droppable=channel is Channel.CONTROL)

    def _fresh(self) -> dict[NodeId, Vitals]:
        oldest_ms = self._host.mono_ms() - WINDOW_MS
        return {peer: found for peer, (found, at_ms) in self._received.items() if at_ms > oldest_ms}

    def _is_active(self) -> bool:
        now_ms = self._host.mono_ms()
        if self._core.last_index != self._last_index:
            self._last_index, self._grown_ms = self._core.last_index, now_ms
        hangs = max(self._fsyncs.running_ms, self._reads.running_ms) > ROUND_MS
        return hangs or now_ms < self._grown_ms + _ACTIVE_MS or self._core.has_suspects

    def _is_needed(self) -> bool:
        if len(self._core.group[0]) < 3:  # no majority remains without a member
            return self._core.has_suspects
        return self._is_active() or any(found.is_active for found in self._fresh().values())

    def _plan_sample(self) -> None:
        self._samples += 1
        pause_ms, now_ms = _PAUSES_MS[self._samples % len(_PAUSES_MS)], self._host.mono_ms()
        timer = now_ms, now_ms + pause_ms, self._host.cpu_s()
        self._timers.after("sample", pause_ms / 1000, self._sample, *timer)

    def _sample(self, set_ms: int, due_ms: int, cpu_s: float) -> None:
        now_ms = self._host.mono_ms()
        self._loop.add(set_ms, due_ms, now_ms, 1000 * (self._host.cpu_s() - cpu_s))
        if now_ms >= self._round_ms + ROUND_MS - min(_PAUSES_MS):
            if not self._is_needed():
                return
            self._run_round(now_ms)
            self._round_ms = now_ms
        self._plan_sample()

    def _run_round(self, now_ms: int) -> None:
        core, fresh = self._core, self._fresh()
        for peer in self._trips.keys() - fresh.keys():
            self._trips[peer].restart()
        tried_cpu_share, tried_bytes_per_ms = self._trials.results(now_ms)
        own = Vitals(
            *self._loop.means_ms(),
            read_ms=self._read.add(self._reads.probe_ms()),
            fsync_ms=self._fsync.add(self._fsyncs.take_ms()),
            trips_ms={peer: self._trips[peer].take_ms(now_ms) for peer in fresh},
            rest_ms=core.rest_ms,
            is_active=self._is_active(),
            cpu_share=self._loop.cpu_share(),
            bytes_per_ms={peer: self._take_rate(peer, now_ms) for peer in fresh},
            tried_cpu_share=tried_cpu_share,
            tried_bytes_per_ms=tried_bytes_per_ms,
        )
        self._step(Measured(fresh | {core.self_id: own}))
        frame = probes.encode_vitals(own)
        for peer in core.group[0]:
            self._send(peer, Channel.CONTROL, frame)
        long_bytes = self._try_leaders_load(own, fresh, now_ms)
        for peer in fresh:
            self._trips[peer].sent(now_ms, core.in_flight_bytes(peer))
            probe = probes.encode_probe(now_ms, 0 if peer == core.leader else long_bytes)
            self._send(peer, Channel.DATA, probe)
        self._log_change()

    def _take_rate(self, peer: NodeId, now_ms: int) -> int:
        count = self._peers.take_received_bytes(peer)
        return self._rates[peer].add(count // (now_ms - self._round_ms))

    def _try_leaders_load(self, own: Vitals, fresh: dict[NodeId, Vitals], now_ms: int) -> int:
        """Start the trials if the leader may have to move; return the size of their probe."""
        leader = self._core.leader
        found = self._core.suspicion_of(leader) if leader in fresh else None
        if leader is None or found is None or not found.symptom.delays_clients:
            return 0
        rate = own.bytes_per_ms[leader]
        return self._trials.start(now_ms, fresh[leader], rate, is_slow=found.is_slow)

    def _log_change(self) -> None:
        symptom = self._core.symptom
        if symptom is not None and not self._was_slow:
            log.warning("this node is slow: %s. Check its machine", symptom)
        elif symptom is None and self._was_slow:
            log.info("this node no longer counts as slow")
        self._was_slow = symptom is not None

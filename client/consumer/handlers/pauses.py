"""Stops a worker whose handler has raised `Pause`, until a *probe*, one call, ends otherwise."""

import asyncio
from collections import OrderedDict
from time import monotonic
from typing import Final

from msgspec import structs

from ledgermq.base.errors import shortened
from ledgermq.base.logger import get_logger
from ledgermq.client.decisions import Pause
from ledgermq.remoting.bodies.consumer import Holdup
from ledgermq.remoting.bodies.health import Kind

from .inbox import Inbox
from .ready_queue import Delivery

log = get_logger(__name__)

# `Pause(0)` must not make a busy loop.
_MIN_DELAY_S: Final = 0.05
# A probe may hang, or be a long task. Another one may start after this time, or the longer delay.
PROBE_S = 30.0
# A worker that has found no message for its probe in this time delays none.
_IDLE_S: Final = 2.0
_MAX_KNOWN: Final = 10_000
_MAX_REASON_CHARS: Final = 200


class Pauses[D: Delivery]:
    """The pause of one consumer.

    Attributes:
        probes: the id() of their messages. Calls from before the pause prove nothing.
    """

    def __init__(self, inbox: Inbox[D]) -> None:
        self.probes: set[int] = set()
        self._inbox, self._ready = inbox, inbox.ready
        # By message id: when its call has last, and first, asked for a pause.
        self._tried_s: OrderedDict[str, tuple[float, float]] = OrderedDict()
        self._timer: asyncio.TimerHandle | None = None
        self._since_s = self._until_s = self._delay_s = 0.0
        self._holdup = Holdup(kind=Kind.PAUSED_HANDLER)
        inbox.holdups = self._report

    def begin(self, batch: list[D], pause: Pause) -> None:
        """Start or extend the pause."""
        now_s, cause = monotonic(), pause.__cause__ or pause.__context__
        # The text of an error may quote a message, which not every operator may read.
        reason = str(pause.reason) or (type(cause).__name__ if cause else "no reason given")
        reason = shortened(reason.encode(errors="replace").decode(), _MAX_REASON_CHARS)
        for received in batch:
            _, first_s = self._tried_s.pop(received.message.msg_id, (0, now_s))
            self._tried_s[received.message.msg_id] = now_s, first_s
        if not self._is_lasting(now_s):
            # A message that pauses the worker again and again makes one long pause.
            self._since_s = self._tried_s[(message := batch[0].message).msg_id][1]
            self._holdup.topic, self._holdup.message_id = message.topic, message.msg_id
            text = "message %s has paused the worker (%s); it tries one call every %g s"
            log.warning(text, message.msg_id, reason, pause.delay, exc_info=cause)
        self._holdup.detail = reason
        while len(self._tried_s) > _MAX_KNOWN:
            self._tried_s.popitem(last=False)
        self.probes.clear()
        self._delay_s = max(pause.delay, _MIN_DELAY_S)
        self._until_s = max(self._until_s, now_s + self._delay_s)
        self._hold(self._until_s - now_s)
        self._ready.wake_all()  # a batch that is being collected must be put back

    def end(self) -> None:
        """Let all handlers work again."""
        log.info("the worker continues after a pause of %.1f s", monotonic() - self._since_s)
        self.probes.clear()
        self._cancel_timer()
        self._ready.is_held, self._ready.take_probe = False, None
        self._inbox.wake()

    def _report(self) -> list[Holdup]:
        """Describe the pause, if there is one."""
        now_s = monotonic()
        holdup = structs.replace(self._holdup, lasted_ms=int((now_s - self._since_s) * 1000))
        return [holdup] if self._is_lasting(now_s) else []

    def _is_lasting(self, now_s: float) -> bool:
        return self._ready.is_held and (bool(self.probes) or now_s < self._until_s + _IDLE_S)

    def _hold(self, delay_s: float) -> None:
        self._ready.is_held, self._ready.take_probe = True, None
        self._cancel_timer()
        self._timer = asyncio.get_running_loop().call_later(delay_s, self._allow_probe)

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def _allow_probe(self) -> None:
        self._ready.take_probe = self._take_probe
        self._inbox.wake()

    def _take_probe(self, ready: list[D]) -> D:
        """Choose the message that was tried least recently; a key has only one that is ready."""
        probe = min(ready, key=lambda received: self._tried_s.get(received.message.msg_id, ()))
        self.probes.add(id(probe))
        self._hold(max(self._delay_s, PROBE_S))
        return probe

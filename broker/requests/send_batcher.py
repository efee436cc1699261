"""Serves plain sends and batches in compiled code: those of one turn of the event loop are one run.

Each read of a connection only adds entries to the open run. It goes into the log when the turn
ends or anything else is appended; at once while a client is the only sender. Sends that the
compiled code leaves are served by `SendFastPath`, and by the handlers. Invariant: it stores and
answers a send exactly as they do.
"""

from collections.abc import Callable
from functools import partial

from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.log.node import BrokerNode
from ledgermq.compiled import IS_COMPILED
from ledgermq.remoting.bodies.registration import TopicConfig
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.errors import PeerError
from ledgermq.remoting.message.ids import pack_host

from .recent_sends import RecentSends, Sent
from .send_answers import SendAnswers
from .send_fast_path import PLAIN_FLAGS, SPECIAL_PROPERTIES, SendFastPath, refuse

if IS_COMPILED:
    from ledgermq.compiled._sends import SendEncoder, SendTopic, SentRun


class SendBatcher:
    """The fast path with compiled functions."""

    def __init__(
        self,
        node: BrokerNode,
        config: BrokerConfig,
        answers: SendAnswers,
        recent: RecentSends,
        others: SendFastPath,
        *,
        is_open: Callable[[], bool],
        admits: Callable[[str, bytes], bool] | None = None,
    ) -> None:
        """Append to `node`; `others` serves what the compiled code leaves.

        The other arguments are those of `SendFastPath`.
        """
        self._node = node
        self._config = config
        self._recent = recent
        self._others = others
        self._is_open = is_open
        # Topics whose sends are plain while their configuration stays the same object.
        self._topics: dict[str, tuple[TopicConfig, SendTopic]] = {}
        self._log, pending = node.pending.log, node.pending
        special = [text.encode() for text in SPECIAL_PROPERTIES]
        if not config.in_group:
            special.append(b"\0")  # see `RecordBuilder.misfit`
        self._encoder = SendEncoder(
            find_topic=self._find_topic,
            first_offset=pending.first_offset,
            sent=Sent,
            admits=admits,
            next_offsets=pending.next_offsets,
            store_host=config.store_host.packed,
            cluster_property=answers.cluster_property,
            texts=answers.texts,
            special=tuple(special),
            plain_flags=PLAIN_FLAGS,
            has_entries=config.in_group,
        )
        self._has_run = False
        # Whether the last run was one read, and no other sender waited.
        self._was_alone = False
        self._log.before_stage = self._close
        pending.refuse_open = self._refuse

    def __call__(self, connection: Connection, frames: list[bytes], at: int) -> int:
        """Serve the plain sends from frame `at` on; returns the number of the first other frame."""
        is_first, end = not self._has_run, at
        if not is_first or self._open():
            remote = connection.remote
            try:
                end = self._encoder.take(connection, remote, pack_host(remote), frames, at)
            except PeerError:
                pass  # its address cannot be stored
            finally:
                if self._was_alone and is_first and not self._node.pending.pending_count:
                    self._log.flush_now()
                elif is_first:
                    self._log.flush_soon()
        return end if end > at else self._others(connection, frames, at)

    def _open(self) -> bool:
        """Begin a run, unless this node takes no sends now."""
        if not self._is_open():
            return False
        room = self._node.room()
        if room is None:
            return False
        count, size = room
        self._encoder.open(
            *self._log.tail(),
            self._node.records.store_ms(),
            self._recent.window(),
            max_body=self._config.max_message_size,
            max_count=count,
            max_size=size,
        )
        self._has_run = True
        return True

    def _find_topic(self, name: str) -> "SendTopic | None":
        """Return a topic whose sends are plain, with its queues."""
        if self._node.refuse_topic(name) is not None:
            return None
        config, known = self._node.metadata.topics[name], self._topics.get(name)
        if known is not None and known[0] is config and not config.order:
            return known[1]
        queues = self._others.queues_of(name)
        if not queues:
            return None
        found = SendTopic(name, queues)
        self._topics[name] = config, found
        return found

    def _take_run(self) -> "SentRun | None":
        """Close the open run; return it if it has messages."""
        if not self._has_run:
            return None
        self._has_run = False
        run: SentRun = self._encoder.close()
        return run if run.count else None

    def _close(self) -> None:
        run = self._take_run()
        if run is not None:
            self._was_alone = len(run.parts) == 1 and not self._node.pending.pending_count
            self._node.append_encoded(run, partial(self._answer, run))

    def _answer(self, run: "SentRun", outcome: object) -> None:
        """Answer the sends of a run, which consumers can read, or refuse them."""
        if isinstance(outcome, PeerError):
            _refuse_all(run, outcome)
            return
        is_last = not self._node.pending.pending_count
        for sent, first, count in run.parts:
            sent.settle(run.places(first, count))
            if sent.connection is not None:
                sent.connection.send_bytes(run.answers(first, count), is_last=is_last)
        self._node.send_latency.observe(run.parts[-1][0].latency_ms, run.senders)

    def _refuse(self, refusal: PeerError) -> None:
        run = self._take_run()
        if run is not None:
            _refuse_all(run, refusal)


def _refuse_all(run: "SentRun", refusal: PeerError) -> None:
    for sent, first, count in run.parts:
        sent.settle(())
        for opaque in run.opaques(first, count):
            if sent.connection is not None:
                refuse(sent.connection, opaque, refusal)

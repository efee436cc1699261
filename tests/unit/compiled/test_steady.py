"""Steady replication sends, counts and commits exactly what the Raft core would."""

from collections import defaultdict
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledgermq.dledger.ids import NodeId
from ledgermq.dledger.raft.effects import Commit, Send, SendPush
from ledgermq.dledger.raft.events import Appended, Durable, Received, Tick
from ledgermq.dledger.raft.messages import Heartbeat, Push, PushReply
from ledgermq.dledger.rpc import codec
from ledgermq.dledger.rpc.codec import Channel
from ledgermq.dledger.steady import HOLD_MS, SteadyReplication
from tests.support.fuzz import scaled
from tests.unit.raft.drive import N1, N2, Member, member, push, synced

pytestmark = pytest.mark.compiled


class Node:
    """A core with its connections; `steady` replicates where it can, unless it is None."""

    def __init__(self, core: Member, *, is_steady: bool, is_synced: bool = False) -> None:
        self.core, self.is_synced = core, is_synced
        self.sent: dict[NodeId, list[bytes]] = defaultdict(list)
        self.commits: list[int] = []
        self.payloads: list[bytes] = []
        self.timer: Any = None
        # How often the core was not needed.
        self.taken = 0
        self.steady = SteadyReplication(
            core.core,
            self,  # type: ignore[arg-type]
            self,  # type: ignore[arg-type]
            counts_written=not is_synced,
            mono_ms=lambda: core.now_ms,
            is_changing=lambda: False,
            append=self.append,
            on_append=lambda _: None,
            on_commit=lambda index, _: self.commits.append(index),
            on_error=self.fail,
        )
        if not is_steady:
            self.steady.close()

    def fail(self, error: Exception) -> None:
        raise error

    def writer(self, peer: NodeId, _channel: Channel) -> Any:
        return self.sent[peer].append

    def after(self, _name: str, _delay_s: float, action: Any) -> None:
        self.timer = action

    def fire_timer(self) -> None:
        action, self.timer = self.timer, None
        if action:
            action()

    def append(self, payload: bytes, _count: int) -> bool:
        self.payloads.append(payload)
        return True

    def step(self, event: Any, payload: bytes = b"") -> None:
        self.steady.release()
        self.core.step(event)
        for e in self.core.effects:
            if isinstance(e, SendPush | Send):
                message = e.push if isinstance(e, SendPush) else e.message
                self.sent[e.peer].append(codec.encode_message(message, payload))
            elif isinstance(e, Commit):
                self.commits.append(e.index)

    # --- what `LogServer` does ------------------------------------------------------------------

    def put(self, payload: bytes, count: int) -> None:
        if self.steady.push(payload, count):
            self.taken += 1
        else:
            self.step(Appended(count, -1, len(payload), not self.is_synced), payload)

    def receive(self, message: Push | PushReply | Heartbeat, payload: bytes = b"") -> None:
        frame = codec.encode_message(message, payload)[4:]
        if self.steady.take(message.sender, frame):
            self.taken += 1
        elif isinstance(message, Push) and payload:
            self.payloads.append(payload)
            self.step(Received(message))
            if not self.is_synced:
                self.step(Durable(message.last_index))
        else:
            self.step(Received(message))

    def sync(self, index: int) -> None:
        if not self.steady.sync(index):
            self.step(Durable(index))


def pair(make: Any, **more: Any) -> tuple[Node, Node]:
    """Two equal members: one replicates steadily, the other steps its core each time."""
    return Node(make(), is_steady=True, **more), Node(make(), is_steady=False, **more)


def state(node: Node) -> list[Any]:
    node.core.core.end_steady()
    s = node.core.core._s
    followers = [(p.match, p.next, p.heard_ms, p.phase) for p in s.progress.values()]
    log = s.log.last_index, s.verified, s.durable, s.commit, s.deadline_ms, s.leader_heard_ms
    return [*log, *followers]


PUTS = st.tuples(st.just("put"), st.binary(min_size=1, max_size=300), st.integers(1, 300))
ACKS = st.tuples(st.just("ack"), st.sampled_from([N1, N2]), st.integers(0, 3))
SYNCS = st.tuples(st.just("sync"), st.integers(0, 3))
OTHERS = st.tuples(st.just("heartbeat"))


@scaled(150)
@given(st.lists(PUTS | ACKS | SYNCS | OTHERS, max_size=30), st.booleans())
def test_a_leader(events, is_synced):
    nodes = pair(lambda: synced()[0], is_synced=is_synced)
    sessions = synced()[1]
    for kind, *more in events:
        end = nodes[1].core.core.last_index
        for node in nodes:
            node.core.now_ms += HOLD_MS  # nothing is held
            if kind == "put":
                node.put(*more)
            elif kind == "ack":
                peer, missing = more
                term = node.core.core.term
                node.receive(PushReply(peer, term, sessions[peer], True, max(end - missing, 0)))
            elif kind == "sync" and is_synced:
                node.sync(end - more[0])
            elif kind == "heartbeat":
                node.step(Tick())
        assert nodes[0].core.core.commit == nodes[1].core.core.commit
    assert nodes[0].commits == nodes[1].commits
    assert nodes[0].sent == nodes[1].sent
    assert state(nodes[0]) == state(nodes[1])


def pushed_to(node: Node, peer: NodeId) -> tuple[int, bytes]:
    """Return the last index and the entries that a follower was sent, which must have no gap."""
    last, entries = 0, b""
    for frame in map(codec.decode, [data[4:] for data in node.sent[peer]]):
        message = codec.message_of(frame)
        if isinstance(message, Push) and message.runs:
            assert message.prev_index == last
            last, entries = message.last_index, entries + frame.payload
    return last, entries


def acknowledge(node: Node, peer: NodeId, match: int) -> None:
    node.receive(PushReply(peer, node.core.core.term, synced()[1][peer], True, match))


@scaled(150)
@given(st.lists(PUTS | ACKS | SYNCS | OTHERS | st.just(("timer",)), max_size=40), st.booleans())
def test_held_entries_change_only_when_followers_get_them(events, is_synced):
    holds, plain = nodes = pair(lambda: synced()[0], is_synced=is_synced)
    for kind, *more in events:
        end = plain.core.core.last_index
        match = max(pushed_to(holds, more[0])[0] - more[1], 0) if kind == "ack" else 0
        for node in nodes:
            node.core.now_ms += 1
            if kind == "put":
                node.put(*more)
            elif kind == "ack":
                acknowledge(node, more[0], match)
            elif kind == "sync" and is_synced:
                node.sync(end - more[0])
            elif kind == "heartbeat":
                node.step(Tick())
            elif kind == "timer":
                node.fire_timer()
        lacking = [peer for peer in (N1, N2) if pushed_to(holds, peer) != pushed_to(plain, peer)]
        assert len(lacking) <= bool(holds.timer), "one follower suffices for a commit"
    assert holds.commits == plain.commits
    assert state(holds) == state(plain)


@pytest.mark.parametrize(
    ("events", "last_sent"),
    [
        pytest.param("put put", (2, 2), id="no commit yet"),
        pytest.param("put sync n1 put put", (3, 1), id="the slower follower is spare"),
        pytest.param("put sync n2 n1 put", (1, 2), id="its late acknowledgement changes nothing"),
        pytest.param("put sync n1 pause put", (2, 2), id="a lone push goes to all"),
        pytest.param("put sync n1 put put timer", (3, 3), id="two pushes wait for a commit"),
        pytest.param("put sync n1 put sync n1 put timer", (3, 1), id="only a recent one waits"),
        pytest.param("put sync n1 put pause timer", (2, 2), id="it has waited for long"),
        pytest.param("put sync n1 put sync n1 pause timer", (2, 2), id="no further push comes"),
        pytest.param("put sync n1" + 6 * " ms put sync n1 timer", (7, 1), id="held for 20 ms"),
        pytest.param("put sync n1" + 8 * " ms put sync n1 timer", (9, 9), id="but not for 28 ms"),
        pytest.param("put sync n1 put tick", (2, 2), id="a step of the core sends what is held"),
        pytest.param(
            "put sync n1 put sync pause timer n2 put put", (3, 4), id="a silent one is replaced"
        ),
        pytest.param("put sync n1 put sync put timer put n2", (4, 4), id="the new one gets all"),
        pytest.param("put n1 n2 put", (2, 1), id="the leader's sync is a little late"),
        pytest.param(
            "put n1 n2 put n1 pause timer n2 put n1 n2 put", (4, 4), id="its disk is slow"
        ),
        pytest.param("put sync n1 put long", (3, 3), id="long entries are not held"),
    ],
)
def test_which_followers_get_a_push_at_once(events, last_sent):
    node = Node(synced()[0], is_steady=True, is_synced=True)
    actions = {
        "put": lambda: node.put(b"entry", 1),
        "long": lambda: node.put(bytes(300_000), 1),
        "sync": lambda: node.sync(node.core.core.last_index),
        "n1": lambda: acknowledge(node, N1, pushed_to(node, N1)[0]),
        "n2": lambda: acknowledge(node, N2, pushed_to(node, N2)[0]),
        "timer": node.fire_timer,
        "ms": lambda: setattr(node.core, "now_ms", node.core.now_ms + HOLD_MS - 1),
        "tick": lambda: node.step(Tick()),
        "pause": lambda: setattr(node.core, "now_ms", node.core.now_ms + HOLD_MS),
    }
    for event in events.split():
        actions[event]()
    assert (pushed_to(node, N1)[0], pushed_to(node, N2)[0]) == last_sent


def follower() -> Member:
    m = member(term=1)
    m.receive(push(((1, 1),), session=3))
    m.step(Durable(0))
    return m


@scaled(150)
@given(st.lists(st.integers(1, 300) | st.just("heartbeat"), max_size=20), st.booleans())
def test_a_follower(counts, is_synced):
    nodes = pair(follower, is_synced=is_synced)
    for count in counts:
        end = nodes[1].core.core.last_index
        for node in nodes:
            node.core.now_ms += 1
            if count == "heartbeat":
                node.receive(Heartbeat(N1, 1, end, 7))
                continue
            entries = b"e" * count
            message = push(((1, count),), (end, 1), session=3, commit=end - 1)
            node.receive(message, entries)
            if is_synced:
                node.sync(end + count)
    assert nodes[0].commits == nodes[1].commits
    assert nodes[0].sent == nodes[1].sent
    assert nodes[0].payloads == nodes[1].payloads
    assert state(nodes[0]) == state(nodes[1])


def test_ordinary_messages_need_no_step():
    leads = Node(synced()[0], is_steady=True)
    follows = Node(follower(), is_steady=True)
    sessions, term = synced()[1], leads.core.core.term
    for n in range(1, 1100):  # more than one steady state has room for
        leads.put(b"entry", 1)
        leads.receive(PushReply(N1, term, sessions[N1], True, n))
        follows.receive(push(((1, 1),), (n - 1, 1), session=3, commit=n - 1), b"entry")
    assert leads.core.core.commit == 1099
    assert leads.taken >= 2 * 1099 - 4
    assert follows.taken == 1099


def test_reading_the_core_does_not_end_steady_replication():
    node = Node(synced()[0], is_steady=True)
    core = node.core.core
    node.put(b"entry", 3)
    acknowledge(node, N1, 2)
    steady = core.steady
    assert steady is not None
    for name in dir(core):
        getattr(core, name)
    progress = core.last_index, core.durable, core.commit, core.match_of(N1), core.lacks(N1)
    assert progress == (3, 3, 2, 2, 1)
    assert core.steady is steady
    core.end_steady()
    assert core.steady is None
    assert (core.log.last_index, core.durable, core.commit, core.match_of(N1)) == progress[:4]


@pytest.mark.parametrize(("members", "taken"), [(17, 1), (18, 0)])
def test_the_core_replicates_to_a_very_large_group(members, taken):
    node = Node(synced(size=members)[0], is_steady=True)
    node.put(b"entry", 1)
    assert node.taken == taken
    assert len(node.sent) == members - 1


@scaled(300)
@given(st.data())
def test_damaged_and_other_frames_are_left_to_the_core(data):
    sessions = synced()[1]
    leads, follows = Node(synced()[0], is_steady=True), Node(follower(), is_steady=True)
    leads.put(b"entry", 1)
    term = leads.core.core.term
    ack = codec.encode_message(PushReply(N1, term, sessions[N1], True, 1))[4:]
    pushed = codec.encode_message(push(((1, 1),), (0, 1), session=3), b"entry")[4:]
    for node, frame in ((leads, ack), (follows, pushed)):
        at = data.draw(st.integers(0, len(frame) - 1))
        flipped = frame[:at] + bytes([frame[at] ^ data.draw(st.integers(1, 255))]) + frame[at + 1 :]
        before = state(node)
        assert not node.steady.take(N1, flipped)
        assert not node.steady.take(N1, frame[:at])
        assert not node.steady.take(N2, frame)
        assert not node.payloads
        assert state(node) == before
        # With a right checksum, too.
        head = flipped[4:]
        crc = codec.crc32(head).to_bytes(4)
        node.steady.take(N1, crc + head)


@pytest.mark.parametrize(
    "change",
    [
        {"term": 9}, {"session": 9}, {"prev_index": 3}, {"prev_term": 0}, {"runs": ()},
        {"runs": ((1, 1), (2, 1))}, {"sender": N2},
    ],
)  # fmt: skip
def test_a_push_that_needs_a_decision(change):
    node = Node(follower(), is_steady=True)
    fields = {"sender": N1, "term": 1, "session": 3, "prev_index": 0, "prev_term": 1}
    message = Push(**(fields | {"runs": ((1, 1),), "commit": 0} | change))
    assert not node.steady.take(message.sender, codec.encode_message(message, b"entry")[4:])
    assert not node.payloads

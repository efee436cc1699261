"""Operations of clients and operators: send, read, commit offsets, create topics and more."""

from collections.abc import Coroutine
from typing import TYPE_CHECKING, Any

from ledgermq.base.errors import LedgerMQError, PeerError
from ledgermq.broker.interfaces import AppendResult, OutgoingRecord
from ledgermq.broker.log.history import ArchiveReadError
from ledgermq.broker.queues.pulls import PullStatus
from ledgermq.broker.state.parts.log import LogBegin
from ledgermq.remoting.bodies.group import SubscriptionGroupConfig
from ledgermq.remoting.bodies.registration import TopicConfig
from ledgermq.remoting.message.ids import pack_host
from tests.sim.invariants import ViolationError
from tests.sim.world import MS, ProcessGone

from .cuts import Cuts
from .marks import Mark
from .member import DELAYS_MS

if TYPE_CHECKING:
    from ledgermq.broker.group.engine import GroupEngine

    from .group import Group
    from .member import Member

TOPICS = ("Orders", "Bills", "Notes", "Parcels")
GROUPS = ("G0", "G1", "G2")
_BORN_HOST = pack_host("10.1.1.1:4711")
# Bursts of these sizes are appended together, as the delivery services append their copies.
_TOGETHER = (4, 16)
# Of so many runs, one changes the queues of its topics by layout changes, with this weight.
_LAYOUT_SHARE, _LAYOUT_WEIGHT = 3, 15

# (weight, method)
_OPERATIONS = [
    (50, "send"),
    (8, "send_batch"),
    (3, "send_delayed"),
    (5, "put_topic"),
    (2, "delete_topic"),
    (1, "put_group"),
    (1, "delete_group"),
    (9, "commit_offsets"),
    (2, "set_offset"),
    (12, "read"),
    (4, "view"),
    (2, "transfer"),
    (1, "terminate"),
    (2, "retain"),
]


class Work:
    """Starts a random operation every few milliseconds."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self._rng = group.rng
        self._bodies = 0
        self._cuts = Cuts(group) if group.seed % _LAYOUT_SHARE == 1 else None
        self._stopped = False
        self._operations = _OPERATIONS + [(_LAYOUT_WEIGHT, "change_layout")] * bool(self._cuts)

    def leave_out(self, *names: str) -> None:
        """Exclude these operations."""
        self._operations = [(w, n) for w, n in self._operations if n not in names]

    def start(self) -> None:
        """Start operations."""
        self._stopped = False
        self._later()

    def stop(self) -> None:
        """Start no more operations."""
        self._stopped = True

    def _later(self) -> None:
        wait_ms = self._rng.expovariate(1 / self._group.settings.pace_ms)
        self._group.world.schedule(1 + int(wait_ms * MS), self._act)

    def _act(self) -> None:
        if self._stopped:
            return
        self._group.looked(led=self._group.leader() is not None)
        weights = [weight for weight, _ in self._operations]
        name = self._rng.choices(self._operations, weights)[0][1]
        getattr(self, name)()
        self._later()

    # --- members ------------------------------------------------------------------------------

    def _leader(self) -> Member | None:
        """Return a member that considers itself the leader; it may be an outdated one."""
        ready = [m for m in self._group.all if m.ready and not m.stopping]
        return self._rng.choice(ready) if ready else None

    def _anyone(self) -> Member | None:
        running = [m for m in self._group.all if m.running]
        return self._rng.choice(running) if running else None

    def _spawn(self, member: Member, coroutine: Coroutine[Any, Any, object]) -> None:
        async def quiet() -> None:
            try:
                await coroutine
            except PeerError:
                self._group.operations["refused"] += 1
            except RuntimeError:
                # A stopping broker closes its listener first, so this happens only here.
                if not member.stopping:
                    raise
                self._group.operations["refused"] += 1

        try:
            member.process.spawn(quiet())
        except ProcessGone:
            coroutine.close()

    def _count(self, what: str) -> None:
        self._group.operations[what] += 1

    # --- sends --------------------------------------------------------------------------------

    def record(self, topic: str, queue_id: int) -> OutgoingRecord:
        """Create a message with a unique body."""
        self._bodies += 1
        rng = self._rng
        size = rng.choice((20, 100, 100, 400, 400, 3000)) if rng.random() < 0.99 else 12_000
        body = b"%d:" % self._bodies + b"x" * rng.randrange(size)
        self._group.promises.sent(body)
        return OutgoingRecord(
            topic=topic,
            queue_id=queue_id,
            body=body,
            properties=rng.choice((b"", b"TAGS\x01a\x02")),
            flag=0,
            sys_flag=0,
            born_timestamp_ms=1_700_000_000_000,
            born_host=_BORN_HOST,
        )

    def _queue(self, replica: GroupEngine) -> tuple[str, int] | None:
        topics = [t for t in TOPICS if t in replica.metadata.topics]
        if not topics:
            return None
        topic = self._rng.choice(topics)
        return topic, self._rng.randrange(replica.metadata.topics[topic].write_queue_nums)

    def send(self) -> None:
        """Send a burst of messages to one or more queues."""
        member = self._leader()
        if member is None or member.replica is None:
            return
        count = self._rng.choice((1, 1, 2, 4, 8, 16))
        records: list[OutgoingRecord] = []
        for _ in range(count):
            place = self._queue(member.replica)
            if place is None:
                self.put_topic()
                return
            if count not in _TOGETHER:
                self.send_one(member, *place)
            else:
                records.append(self.record(*place))
        if records:
            self._send_all(member, records)

    def send_one(self, member: Member, topic: str, queue_id: int) -> None:
        """Send one message."""
        self._send(member, self.record(topic, queue_id))

    def _send(self, member: Member, record: OutgoingRecord) -> None:
        replica = member.replica
        assert replica is not None
        self._count("sends")
        if self._cuts:
            self._cuts.accepts(replica, record)

        def done(result: AppendResult | PeerError) -> None:
            self._answered([record], [result])

        member.call(replica.node.append, record, done)

    def _send_all(self, member: Member, records: list[OutgoingRecord]) -> None:
        """Append messages that are stored completely or not at all."""
        assert member.replica is not None
        self._count("batches")
        places: list[AppendResult] = []

        def done(result: AppendResult | PeerError) -> None:
            failed = isinstance(result, PeerError)
            self._answered(records, [result] if failed else places)

        found = member.call(member.replica.node.append_all, records, done)
        places.extend(found or [])

    def send_batch(self) -> None:
        """Send a batch, which is stored completely or not at all."""
        member = self._leader()
        if member is None or member.replica is None:
            return
        place = self._queue(member.replica)
        if place is None:
            return
        records = [self.record(*place) for _ in range(self._rng.randint(2, 12))]
        self._send_all(member, records)

    def send_delayed(self) -> None:
        """Send a message that consumers get later."""
        member = self._leader()
        if member is None or member.replica is None or member.delivery is None:
            return
        place = self._queue(member.replica)
        if place is None:
            return
        record = self.record(*place)
        record.properties = b"DELAY\x01%d\x02" % self._rng.randint(1, len(DELAYS_MS))
        self._count("delayed messages")

        def done(result: AppendResult | PeerError) -> None:
            if not isinstance(result, PeerError):
                self._group.promises.delayed(place[0], record.body, result)

        held = member.call(member.delivery.rules.hold, record)
        member.call(member.replica.node.append, held, done)

    def _answered(
        self, records: list[OutgoingRecord], results: list[AppendResult | PeerError]
    ) -> None:
        """Check the answers; errors end the run, because the node would only log them."""
        group = self._group
        try:
            for record, result in zip(records, results, strict=False):
                if isinstance(result, PeerError):
                    self._count("refused")
                    return
                group.promises.acked(record.topic, record.queue_id, record.body, result)
                if self._cuts:
                    self._cuts.acked(record, result)
            group.observer.acknowledged()
        except ViolationError as e:
            group.fail(e)

    # --- topics and groups --------------------------------------------------------------------

    def put_topic(self) -> None:
        """Create a topic, or change its number of queues."""
        member = self._leader()
        if member is None or member.replica is None:
            return
        known = member.replica.metadata.topics
        missing = [t for t in TOPICS if t not in known]
        if not missing and self._rng.random() < 0.7:
            return
        queues = self._rng.randint(1, 3)
        name = self._rng.choice(missing or TOPICS)
        config = TopicConfig(
            topic_name=name, read_queue_nums=queues, write_queue_nums=queues, perm=6
        )
        self._count("topics put")
        if name not in known or not self._cuts:
            self._spawn(member, member.replica.node.put_topic(config))

    def change_layout(self) -> None:
        """Change the number of a topic's queues by a cut, with sends during its fence."""
        member = self._leader()
        if member is None or member.replica is None or self._cuts is None:
            return
        if place := self._queue(member.replica):
            queues = self._rng.randint(1, 3)
            self._spawn(member, self._cuts.change(member.replica, place[0], queues))
            for _ in range(3):
                self._group.world.schedule(self._rng.randint(1, 5 * MS), self._send_unless_stopped)

    def _send_unless_stopped(self) -> None:
        if not self._stopped:
            self.send()

    def delete_topic(self) -> None:
        """Delete a topic; `put_topic` soon creates it again."""
        member = self._leader()
        if member is None or member.replica is None:
            return
        known = [t for t in TOPICS if t in member.replica.metadata.topics]
        if len(known) < 2:
            return
        name = self._rng.choice(known)
        self._count("topics deleted")
        self._spawn(member, self._deletion(member.replica.node.delete_topic(name), topic=name))

    async def _deletion(self, deletion: Coroutine[Any, Any, None], **what: str) -> None:
        promises = self._group.promises
        promises.forget_offsets(**what)
        try:
            await deletion
        finally:
            promises.forget_offsets(**what)

    def put_group(self) -> None:
        """Create or change a consumer group."""
        member = self._leader()
        if member is None or member.replica is None:
            return
        config = SubscriptionGroupConfig(
            group_name=self._rng.choice(GROUPS), retry_max_times=self._rng.randint(1, 20)
        )
        self._count("groups put")
        self._spawn(member, member.replica.node.put_group(config))

    def delete_group(self) -> None:
        """Delete a consumer group, with or without its offsets."""
        member = self._leader()
        if member is None or member.replica is None:
            return
        name, clean = self._rng.choice(GROUPS), self._rng.random() < 0.5
        self._count("groups deleted")
        deletion = member.replica.node.delete_group(name, clean)
        self._spawn(member, self._deletion(deletion, group=name))

    def commit_offsets(self) -> None:
        """Commit consumer offsets of some queues."""
        member = self._leader()
        if member is None or member.replica is None:
            return
        replica = member.replica
        for _ in range(self._rng.randint(1, 4)):
            place = self._queue(replica)
            if place is None:
                return
            group = self._rng.choice(GROUPS)
            offset = self._rng.randint(0, member.call(replica.reader.max_offset, *place) or 0)
            self._group.promises.told((group, *place), offset)
            self._count("offsets committed")
            member.call(replica.node.commit_offset, group, *place, offset)

    def set_offset(self) -> None:
        """Set a consumer offset as an operator does, and wait for the answer."""
        member = self._leader()
        if member is None or member.replica is None:
            return
        replica, place = member.replica, self._queue(member.replica)
        if place is not None:
            offset = self._rng.randint(0, member.call(replica.reader.max_offset, *place) or 0)
            self._count("offsets set")
            key = (self._rng.choice(GROUPS), *place)
            self._spawn(member, self.set_to(replica, key, offset))

    async def set_to(self, replica: GroupEngine, key: tuple[str, str, int], offset: int) -> None:
        """Set an offset, and record the answer."""
        promises = self._group.promises
        number = promises.told(key, offset)
        await replica.node.put_offsets({key: offset})
        promises.set_by_operator(key, number)

    # --- reads --------------------------------------------------------------------------------

    def read(self) -> None:
        """Read a queue at a random node."""
        member = self._anyone()
        if member is None or member.replica is None:
            return
        place = self._queue(member.replica)
        if place is None:
            return
        reader = member.replica.reader
        low = member.call(reader.min_offset, *place) or 0
        high = member.call(reader.max_offset, *place) or 0
        if self._group.archive and self._rng.random() < 0.7:
            low, high = 0, low
            self.retain(only_archived=True)
        wanted = self._rng.randint(max(low - 1, 0), max(low, high) + 1)
        self._count("reads")
        self._spawn(member, self.read_at(member, *place, wanted))

    async def read_at(self, member: Member, topic: str, queue_id: int, wanted: int) -> int:
        """Read and check messages from `wanted` on; return the offset for the next read."""
        replica = member.replica
        assert replica is not None
        reader = replica.reader
        limits: dict[str, Any] = {"max_count": 32, "max_bytes": 1 << 18, "codes": None}
        created = replica.metadata.creation_index(topic)
        try:
            found = reader.find(topic, queue_id, wanted, **limits)
            if found is None:
                found = await reader.find_later(topic, queue_id, wanted, **limits)
            if found.status is not PullStatus.FOUND:
                self._check_skip(member, topic, created, queue_id, range(wanted, found.next_offset))
                return found.next_offset
            if found.records:
                self._count_old_read(member)
            data = reader.read_nowait(topic, queue_id, found)
            if data is None:
                data = await reader.read(topic, queue_id, found)
        except ArchiveReadError as e:
            # The store fails and stalls, but it damages nothing; neither does the catalog.
            if "damaged" in e.remark or "catalog" in e.remark:
                self._group.read_failed(member, e)
            return wanted
        except (LedgerMQError, OSError) as e:
            self._group.read_failed(member, e)
            return wanted
        if data is None:
            return wanted  # removed meanwhile
        try:
            self._group.promises.found(member, found, data)
        except ViolationError as e:
            self._group.fail(e)
        return found.next_offset

    def _count_old_read(self, member: Member) -> None:
        if self._group.archive:
            self._count("reads from the archive")
        elif not member.ready:
            self._group.marks[Mark.CARRIED_READ] += 1

    def _check_skip(
        self, member: Member, topic: str, created: int | None, queue_id: int, offsets: range
    ) -> None:
        group = self._group
        if created is not None and not group.rules.void:
            group.checked(lambda: group.skipped(member, (topic, created), queue_id, offsets))

    def view(self) -> None:
        """Check the ends of all queues at a random node."""
        member = self._anyone()
        if member is None or member.replica is None:
            return
        self._count("views")
        self._group.check_views(member)

    # --- hand-overs ---------------------------------------------------------------------------

    def transfer(self) -> None:
        """Ask the leader to hand over leadership."""
        member = self._leader()
        if member is None or member.replica is None:
            return
        others = [m.id for m in self._group.all if m is not member]
        target = self._rng.choice([None, *others])
        self._count("transfers")
        self._group.tell(member.name, f"is asked to hand over to {target or 'anyone'}")
        member.call(member.replica.log.transfer, target)

    def terminate(self) -> None:
        """Stop a node as SIGTERM does; it starts again later."""
        member = self._leader() if self._rng.random() < 0.7 else self._anyone()
        if member is None or not member.running or member.stopping:
            return
        self._count("SIGTERMs")
        self._group.tell(member.name, "SIGTERM")
        self._spawn(member, member.terminate())

    def retain(self, *, only_archived: bool = False) -> None:
        """Move the begin of the log to the first entry of a later file."""
        member = self._leader()
        if member is None or member.replica is None:
            return
        replica = member.replica
        try:
            found = [index for _, index in member.call(replica.log.ledger.segment_begins) or []]
        except LedgerMQError as e:
            self._group.read_failed(member, e)
            return
        state, last = replica.metadata.archive, replica.dispatcher.applied
        if only_archived:
            last = state.next_index if state and not self._group.settings.clients else 0
        wanted = [i for i in found if replica.metadata.log_begin < i <= last]
        if not wanted:
            return
        self._count("retention")
        self._spawn(member, replica.node.change(LogBegin(index=self._rng.choice(wanted))))

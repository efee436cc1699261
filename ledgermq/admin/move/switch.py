"""`ledgermq move switch`: migrates one topic so that the messages of each key stay in order."""

from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass

import click
from msgspec.structs import replace

from ledgermq.admin import output
from ledgermq.admin.cluster.cluster_state import brokers_of_side, order_values, unread
from ledgermq.admin.cluster.facts import Broker
from ledgermq.admin.cluster.placement import Move, open_queues
from ledgermq.admin.cluster.remaining import Remaining
from ledgermq.admin.cluster.uncounted import LIGHT_QUEUES, POPS, uncounted, uncounted_error
from ledgermq.admin.command import CommonOptions, subcommand
from ledgermq.admin.options import TIMEOUT, TOPIC
from ledgermq.client.admin.failover import despite_failover
from ledgermq.client.admin.layouts import change_layout
from ledgermq.client.admin.session import Session
from ledgermq.client.admin.topics import put_topic, queue_ends
from ledgermq.client.errors import AdminError
from ledgermq.remoting.names import PERM_WRITE

from .copying import read_only
from .draining import Draining
from .moving import is_ordered, release, stage, switch_producers
from .options import ABANDON
from .order_values import order_value, put_order_value


@subcommand(
    "switch",
    help_text="Migrate a topic that `copy` has left read-only: producers leave the old queues, and"
    " use the new ones 35 s later; sends may fail meanwhile. Ordered consumer groups finish the old"
    " queues first. With --back, producers wait until all consumers have finished them.",
    examples="""
        ledgermq move switch -n "OLD:9876;NEW:9876" -t Orders
        ledgermq move switch -n "OLD:9876;NEW:9876" -t Orders --back   to Java again
    """,
    modifies=True,
)
@TOPIC
@click.option("--back", is_flag=True, help="From the brokers of ledgermq to those of Java.")
@ABANDON
@TIMEOUT
async def switch(
    common: CommonOptions, topic: str, back: bool, abandon: Collection[str], timeout_ms: int
) -> None:
    """Close the old queues and open the new ones; return when the old ones are consumed."""
    name = topic.strip()
    async with common.session(timeout_ms) as session:
        steps = _Switch(session, name, back)
        old, new = await despite_failover(steps.sides)
        for broker in old:
            _check_countable(broker, name)
        names = [broker.name for broker in new]
        done = f"Producers may send to {name} at {', '.join(names)}."
        can_cut = not back and await steps.can_cut(new)
        is_switched = can_cut and _is_switched(name, old, new)
        if not is_switched:
            await despite_failover(lambda: steps.close(both_if_ordered=can_cut))
        draining = Draining(common, session, ", ".join(broker.name for broker in old), abandon)
        if can_cut:
            if not is_switched:
                await draining.outlast_old_routes()
            await despite_failover(steps.cut)
            common.progress(done)
        await draining.until_empty(steps.look)
        await despite_failover(steps.release if can_cut else steps.open)
        if not can_cut:
            common.progress(done)
    if common.as_json:
        output.show_json({"topic": name, "brokers": names})


@dataclass(frozen=True, slots=True)
class _Switch:
    """The steps; each reads the cluster's state itself, so it can be repeated."""

    session: Session
    topic: str
    back: bool

    async def sides(self) -> tuple[list[Broker], list[Broker]]:
        """Return the old and the new brokers that have the topic."""
        return await self._side(own=self.back), await self._side(own=not self.back)

    async def can_cut(self, new: Sequence[Broker]) -> bool:
        """Whether ledgermq's brokers can hold consumers; this changes no write queue."""
        if all(broker.topics[self.topic].layout for broker in new):
            return True
        queues = {broker.name: broker.topics[self.topic].write_queue_nums for broker in new}
        try:
            await change_layout(self.session, self.topic, queues, is_strict=False)
        except AdminError as e:
            output.warn(f"{e.problem}; so producers wait until the old queues are consumed")
            return False
        return True

    async def close(self, *, both_if_ordered: bool) -> None:
        """Route producers away from the old brokers; Java's cannot reject sends by old routes."""
        closing, new = await self.sides()
        if both_if_ordered and await is_ordered(self.session, [*closing, *new], self.topic):
            closing += [broker for broker in new if open_queues(broker.topics[self.topic])]
        for broker in closing:
            await put_topic(self.session, broker.address, read_only(broker.topics[self.topic]))
        await self._list_queues({broker.name: 0 for broker in closing})

    async def cut(self) -> None:
        """Open ledgermq's queues, where ordered consumer groups wait for the ends of Java's."""
        old, new = await self.sides()
        ends = None
        if not _is_switched(self.topic, old, new):
            ends = {b.name: await queue_ends(self.session, b.address, self.topic) for b in old}
        known = new[0].topics[self.topic]
        move = Move(replace(known, perm=known.perm | PERM_WRITE), self._queues(new))
        await stage(self.session, new, [move])
        await switch_producers(self.session, new, move, is_strict=False, java_ends=ends)

    async def look(self) -> Remaining:
        """Return the topic's backlog at the old brokers."""
        left = Counter[str]()
        for broker in await self._side(own=self.back):
            left.update(await unread(self.session, broker.address, self.topic))
        return Remaining(left, stored=0)

    async def release(self) -> None:
        """Let the new brokers forget the old ones, which are consumed and may stop at any time."""
        for broker in await self._side(own=False):
            await release(self.session, broker.name, self.topic)

    async def open(self) -> None:
        """Open the new queues without a cut."""
        _, new = await self.sides()
        for broker in new:
            known = broker.topics[self.topic]
            await put_topic(
                self.session, broker.address, replace(known, perm=known.perm | PERM_WRITE)
            )
        await self._list_queues(self._queues(new))

    def _queues(self, new: Sequence[Broker]) -> dict[str, int]:
        """Return the write queues; an interrupted `cut` leaves only the read queues."""
        known = {broker.name: broker.topics[self.topic] for broker in new if not broker.is_retired}
        is_staged = not any(map(open_queues, known.values()))
        return {
            name: one.write_queue_nums or (one.read_queue_nums if is_staged else 0)
            for name, one in known.items()
        }

    async def _list_queues(self, queues: dict[str, int]) -> None:
        if self.topic in await order_values(self.session):
            await put_order_value(self.session, self.topic, order_value(queues))

    async def _side(self, *, own: bool) -> list[Broker]:
        brokers = await brokers_of_side(self.session, own=own)
        found = [broker for broker in brokers if self.topic in broker.topics]
        if not found:
            raise AdminError(
                f"the topic {self.topic} is not at {' or '.join(b.name for b in brokers)}",
                "Copy it: ledgermq move copy",
            )
        return found


def _is_switched(topic: str, java: Sequence[Broker], own: Sequence[Broker]) -> bool:
    """Whether an earlier command has made the cut."""
    settings = [broker.topics[topic] for broker in own]
    is_cut = any(one.layout and one.layout.cuts and open_queues(one) for one in settings)
    return is_cut and not any(open_queues(broker.topics[topic]) for broker in java)


def _check_countable(broker: Broker, name: str) -> None:
    """Refuse to wait for consumers whose progress in the topic cannot be queried."""
    is_lite = broker.topics[name].attributes.get("message.type") == "LITE"
    relevant = (POPS, LIGHT_QUEUES) if is_lite else (POPS,)
    if kinds := [kind for kind in uncounted(broker) if kind in relevant]:
        raise uncounted_error(broker, kinds)

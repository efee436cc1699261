"""`mqadmin cutStatus`: lists layouts, cuts, waiting consumer groups and obstacles to retirement."""

from collections.abc import Iterator

import click
import msgspec

from ledgermq.admin import output
from ledgermq.admin.cluster import dead_letters
from ledgermq.admin.cluster.cluster_state import remaining, with_details
from ledgermq.admin.cluster.cuts import TopicCuts, topic_cuts
from ledgermq.admin.cluster.facts import Broker, find_own
from ledgermq.admin.cluster.placement import describe_queues, open_queues
from ledgermq.admin.command import CommonOptions, subcommand
from ledgermq.admin.options import TIMEOUT
from ledgermq.client.admin.brokers import runtime_infos
from ledgermq.client.admin.connections import connections_of
from ledgermq.client.admin.session import Session
from ledgermq.client.admin.status import BrokerStatus
from ledgermq.client.errors import AdminError
from ledgermq.remoting.bodies.layout import Phase


@subcommand(
    "cutStatus",
    help_text="Show the broker groups and cuts of topics, and the consumer groups that wait at a"
    " cut. With -b, show what retireGroup must wait for. It changes nothing.",
    examples="""
        mqadmin cutStatus -n 127.0.0.1:9876
        mqadmin cutStatus -n 127.0.0.1:9876 -t Orders --watch 2
        mqadmin cutStatus -n 127.0.0.1:9876 -b RaftNode00
    """,
)
@click.option("-t", "--topic", help="Only this topic.")
@click.option("-b", "--brokerName", "name", help="Also what blocks this group's retirement.")
@TIMEOUT
async def cut_status(
    common: CommonOptions, topic: str | None, name: str | None, timeout_ms: int
) -> None:
    """Ask the leaders that respond, so that the command works while a group is down."""
    async with common.session(timeout_ms) as session:
        brokers = await _responding(session)
        leaders = {broker.name: broker.address for broker in brokers if broker.is_own}
        found = await topic_cuts(session, leaders, topic and topic.strip())
        if topic and not found:
            raise AdminError(f"no broker group has the topic {topic}", "See: mqadmin topicList")
        shown = {t: one for t, one in found.items() if topic or one.layouts}
        waiting = {hold.consumer_group for one in shown.values() for hold in one.holds}
        idle = {group for group in waiting if not await _has_consumer(session, group)}
        blockers = await _blockers(session, find_own(brokers, name.strip())) if name else None
    if common.as_json:
        records = {t: _record(one) for t, one in shown.items()}
        output.show_json({"topics": records} | ({"blockers": blockers} if name else {}))
        return
    running = {broker.name for broker in brokers}
    lines = [line for t, one in shown.items() for line in _lines(t, one, running, idle)]
    output.print_line(*(lines or ["No topic has a cut, or is in several broker groups."]))
    if blockers is not None:
        title = f"The retirement of {name} waits:" if blockers else f"Nothing is left at {name}."
        output.print_line(title, *(f"  {line}" for line in blockers))


async def _responding(session: Session) -> list[Broker]:
    groups = sorted((await session.cluster_info()).broker_addr_table.items())
    addresses = [a for _, group in groups if (a := group.leader)]
    statuses, found = await runtime_infos(session, addresses), []
    for name, group in groups:
        address = group.leader or ""
        status = statuses.get(address, "it has no leader")
        if isinstance(status, BrokerStatus):
            found.append(Broker(name, group.cluster, address, status=status))
        else:
            output.warn(f"{name} is left out: {status}")
    if not found:
        raise AdminError("no broker group responds", "Find the cause with: mqadmin doctor")
    return found


async def _has_consumer(session: Session, group: str) -> bool:
    try:
        return bool(await connections_of(session, group))
    except AdminError:  # a leader does not respond, so it is not known
        return True


async def _blockers(session: Session, broker: Broker) -> list[str]:
    """Return the steps of `retireGroup` that are left, and what it would wait for."""
    broker = await with_details(session, broker)
    topics = [topic for topic, settings in broker.topics.items() if open_queues(settings)]
    lines = [f"these topics must move: {', '.join(topics)}"] if topics else []
    lines += (await remaining(session, broker)).lines()
    if count := sum(map(len, (await dead_letters.not_carried(session, broker)).values())):
        lines.append(f"{count} dead letters are not copied")
    return lines + ([] if broker.is_retired else ["it accepts sends until retireGroup closes it"])


def _lines(topic: str, found: TopicCuts, running: set[str], idle: set[str]) -> Iterator[str]:
    yield f"{topic}: {describe_queues(found.queues) or 'no write queues'}"
    if any(layout.phase < Phase.PUBLISHED for layout in found.layouts.values()):
        yield "  a layout change is in progress, and keyed sends wait for it"
    for name in sorted(found.needed_groups - running):
        yield f"  {name} is down"
    for cut in found.cuts:
        ends = (f"{n} {','.join(map(str, ends))}" for n, ends in sorted(cut.ends.items()))
        yield f"  cut {cut.number} at the offsets {'; '.join(ends)}"
    for hold in found.holds:
        yield f"  {hold.describe()}{'; it has no consumer' * (hold.consumer_group in idle)}"


def _record(found: TopicCuts) -> dict[str, object]:
    cuts, holds = msgspec.to_builtins(found.cuts), msgspec.to_builtins(found.holds)
    return {"queues": found.queues, "cuts": cuts, "waiting": holds}

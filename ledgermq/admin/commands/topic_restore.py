"""`mqadmin restoreTopic`: sends the archived messages of one topic to the running cluster again."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace as with_fields
from itertools import chain, filterfalse
from pathlib import Path

import click
from msgspec.structs import replace

from ledgermq.admin import output
from ledgermq.admin.cluster.cluster_state import leading_brokers, with_config
from ledgermq.admin.cluster.facts import Broker
from ledgermq.admin.command import CommonOptions, subcommand
from ledgermq.admin.options import TIMEOUT, TOPIC
from ledgermq.admin.restore import archives, source
from ledgermq.admin.restore.filling import Filling
from ledgermq.admin.restore.plan import Part, Queue, make_plan, named_groups
from ledgermq.admin.restore.target import Target
from ledgermq.base.clock import wall_ms
from ledgermq.broker.archive.past_state import PastState, last_index
from ledgermq.broker.archive.past_topic import PastTopic, Reach
from ledgermq.broker.archive.restore_points import time_text
from ledgermq.broker.store_tools.past_offsets import past_offsets
from ledgermq.client.admin.connections import connections_of
from ledgermq.client.admin.failover import despite_failover
from ledgermq.client.admin.groups import groups_of
from ledgermq.client.admin.session import Session
from ledgermq.client.admin.topics import topic_config
from ledgermq.client.errors import AdminError
from ledgermq.client.outgoing import check_topic
from ledgermq.remoting.bodies.registration import (
    KEEP_UNREAD_FOR,
    RESERVE_TIME,
    RESTORING,
    TopicConfig,
    retired_topic,
)
from ledgermq.remoting.names import PERM_RW, RETRY_PREFIX, is_broker_group

from .archive import parse_time, progress, store_errors

_HOUR_MS = 3_600_000


@subcommand(
    "restoreTopic",
    help_text="Send the archived messages of one topic to the running cluster again, in the order"
    " of their queues. By default the topic is restored as it was when it was last deleted. Clients"
    " cannot use it until it is complete. After an interruption, repeat the command.",
    examples="""
        mqadmin restoreTopic -n 127.0.0.1:9876 -t Orders --offsets
        mqadmin restoreTopic -n 127.0.0.1:9876 -t Orders --until 2025-11-21T09:30 --as OldOrders
    """,
    modifies=True,
)
@TOPIC
@click.option("--until", metavar="TIME", help="Restore the topic as it was before this time.")
@click.option("--since", metavar="TIME", help="Leave out the objects that end before this time.")
@click.option("--as", "new", metavar="NEW", help="Name of the restored topic; by default the same.")
@click.option("--offsets", is_flag=True, help="Let the consumer groups continue where they were.")
@click.option("-b", "--brokerName", "names", help="Only these groups' messages; joined by ','.")
@click.option(
    "-c",
    "--configFile",
    "files",
    multiple=True,
    type=click.Path(path_type=Path),
    help="A broker's file with the archive and its keys; by default the brokers name the archive.",
)
@click.option(
    "--generation", "generations", multiple=True, help="Of a group that has several; repeatable."
)
@TIMEOUT
async def restore_topic(
    common: CommonOptions,
    topic: str,
    *,
    until: str | None,
    since: str | None,
    new: str | None,
    offsets: bool,
    names: str | None,
    files: Sequence[Path],
    generations: Sequence[str],
    timeout_ms: int,
) -> None:
    """Find the topic in the archive, check the target, fill it, and open it."""
    topic, name = topic.strip(), _target_name(topic if new is None else new)
    until_ms, since_ms = _past_time(until), _past_time(since) or 0
    only = {part.strip() for part in (names or "").split(",")} - {""}
    async with common.session(timeout_ms) as session:
        brokers = await despite_failover(lambda: _brokers(session, name))
        configs = archives.configurations(files, brokers.values())
        hours = min(config.tiered_store_file_reserved_hours for config in configs)
        reach = Reach(since_ms, lambda own: wall_ms() - (own or hours) * _HOUR_MS)
        await archives.wait_for_uploads(session, brokers.keys() & (only or brokers), until_ms)
        with store_errors():
            logs = await archives.open_logs(configs, only, generations)
            if until_ms is None:
                moment = await source.before_deletion(
                    logs, topic, max(reach.expired_ms(0), since_ms)
                )
            else:
                moment = await source.at_time(logs, until_ms)
            event = "" if until_ms else "its deletion at "
            common.progress(f"Reading {topic} as it was before {event}{time_text(moment.time_ms)}.")
            sources = await _sources(moment, topic, brokers, reach, is_chosen=bool(only))
            filling = _filling(session, Target(session, name), sources, brokers)
            mapped = await _offsets(sources, reach) if offsets else {}
            # Without an offset, a consumer group may start at the end, and skip its backlog.
            earlier_groups = _consumer_groups(sources) if name == topic else ()
            is_same = name == topic and until_ms is None and filling.plan.keeps_offsets
            count = await _restore(filling, mapped, earlier_groups, keeps_offsets=is_same)
    total = sum(filling.done.values())
    if common.as_json:
        shown = {"topic": name, "until": moment.time_ms, "messages": total, "sent": count}
        output.show_json(shown | {"consumerGroups": sorted(mapped)})
    else:
        earlier = f" {total - count} of them were there already." if count < total else ""
        output.print_line(f"{name} is restored, with {total} messages.{earlier}")
        output.print_line(
            f"Delayed messages that came due while {topic} did not exist were dropped. Later ones"
            f" and open transactions still go to {topic}: do not send them again."
            if name == topic
            else f"Delayed messages and open transactions of {topic} do not go to {name}."
        )


def _target_name(text: str) -> str:
    name = text.strip()
    check_topic(name)
    if name.startswith(RETRY_PREFIX):
        raise AdminError(f"{name} is a retry topic", "Restore it under another name: --as NEW")
    return name


def _past_time(text: str | None) -> int | None:
    time_ms = None if text is None else parse_time(text)
    if time_ms is not None and not 0 < time_ms <= wall_ms() + 1000:
        raise AdminError(f"{text} is not in the past, after 1970", "Check the time zone")
    return time_ms


async def _brokers(session: Session, target: str) -> dict[str, Broker]:
    """Return ledgermq's running groups, by name."""
    found = {}
    for broker in await leading_brokers(session):
        if broker.is_own:
            mark = await topic_config(session, broker.address, retired_topic(broker.name))
            known = await with_config(session, broker)
            found[broker.name] = with_fields(known, is_retired=mark is not None)
        elif await topic_config(session, broker.address, target):
            raise AdminError(
                f"the Java broker {broker.name} has the topic {target}", "Choose a name: --as NEW"
            )
    return found


async def _sources(
    moment: source.Moment,
    topic: str,
    brokers: Mapping[str, Broker],
    reach: Reach,
    *,
    is_chosen: bool,
) -> dict[str, PastTopic]:
    """Return the topic at each group that had it; `is_chosen`: the operator has named these."""
    found = {}
    states = {n: state for n, state in moment.states.items() if topic in state.metadata.topics}
    for name, state in sorted(states.items()):
        if _had_left(name, states, topic):
            output.warn(f"{name} had retired by then, so its consumed messages are left out")
            continue
        if name not in brokers and not _is_retired(name, await source.at_end(state.log)):
            raise AdminError(
                f"the broker group {name} had {topic}, and neither runs nor has retired",
                "Start it. To restore only the messages of other groups, name them with -b",
            )
        found[name] = past = PastTopic(state, topic)
        await past.find_messages(reach)
        if past.left_out:
            output.warn(
                f"{past.left_out} older messages of {name} are left out: they have expired, or"
                " are from before the archive or --since"
            )
    if not found:
        raise AdminError(
            f"the archive has no topic {topic} at {time_text(moment.time_ms)}",
            "Check its spelling. If it was deleted earlier, name a time before that with --until",
        )
    if not is_chosen:
        _require_all_groups(found, brokers)
    return found


def _is_retired(name: str, state: PastState) -> bool:
    return retired_topic(name) in state.metadata.topics


def _had_left(name: str, states: Mapping[str, PastState], topic: str) -> bool:
    """Whether a group's retirement had ended; it may have a backlog long after it is closed."""
    state = states[name]
    if not _is_retired(name, state):
        return False
    if state.metadata.topics[topic].has_priorities:  # no cut tells, but it was still running
        return state.index >= last_index(state.log)
    others = {
        n: Part(s.metadata.topics[topic], {}) for n, s in states.items() if not _is_retired(n, s)
    }
    return not others or name not in named_groups(others)


def _require_all_groups(found: Mapping[str, PastTopic], brokers: Mapping[str, Broker]) -> None:
    if absent := sorted(named_groups(_parts(found)) - found.keys()):
        raise AdminError(
            f"the topic had queues at {absent[0]}, but no archive has them for that time",
            "Name the time with --until, or that group's file with -c. To restore only the other"
            f" messages: -b {','.join(found)}",
        )
    for name, broker in sorted(brokers.items()):
        if name not in found and not broker.status.archive.is_enabled:
            output.warn(f"{name} has no archive; any messages that it had are left out")


def _parts(sources: Mapping[str, PastTopic]) -> dict[str, Part]:
    return {n: Part(s.state.metadata.topics[s.topic], s.queues) for n, s in sources.items()}


def _filling(
    session: Session,
    target: Target,
    sources: Mapping[str, PastTopic],
    brokers: Mapping[str, Broker],
) -> Filling:
    usable = {name: broker for name, broker in brokers.items() if not broker.is_retired}
    if not usable:
        raise AdminError("no broker group of ledgermq accepts messages", "Start one")
    plan = make_plan(_parts(sources), usable)
    settings = {name: _settings(past, target.topic) for name, past in sources.items()}
    return Filling(session, target, plan, sources, settings, usable)


def _settings(past: PastTopic, name: str) -> TopicConfig:
    """Return the archived settings, without attributes that would now act for the first time."""
    metadata = past.state.metadata
    known = metadata.topics[past.topic]
    dropped = {RESTORING, RESERVE_TIME} if metadata.expiry.ignores(known) else {RESTORING}
    dropped |= {KEEP_UNREAD_FOR} if name != past.topic else set()
    attributes = {key: value for key, value in known.attributes.items() if key not in dropped}
    if not known.perm:
        output.warn(f"{past.topic} had permission 0; the restored topic gets {PERM_RW}")
    return replace(known, perm=known.perm or PERM_RW, attributes=attributes)


async def _offsets(sources: Mapping[str, PastTopic], reach: Reach) -> dict[str, dict[Queue, int]]:
    found: dict[str, dict[Queue, int]] = {}
    for name, past in sources.items():
        for group, offsets in (await past_offsets(past, reach)).items():
            if not is_broker_group(group):
                found.setdefault(group, {}).update({Queue(name, q): n for q, n in offsets.items()})
    return found


def _consumer_groups(sources: Mapping[str, PastTopic]) -> set[str]:
    found = (past.state.metadata.groups_with_offsets(past.topic) for past in sources.values())
    return set(filterfalse(is_broker_group, chain.from_iterable(found)))


async def _restore(
    filling: Filling,
    offsets: Mapping[str, Mapping[Queue, int]],
    earlier_groups: Collection[str],
    *,
    keeps_offsets: bool,
) -> int:
    """Do what is missing; return the number of messages that this run has sent.

    Args:
        filling: the run.
        offsets: where consumer groups continue; the `earlier_groups` among the others start at 0.
        earlier_groups: the consumer groups of the deleted topic.
        keeps_offsets: the offsets that consumers have in memory are right in the restored topic.
    """
    session, topic = filling.session, filling.target.topic

    async def require_stopped() -> list[str]:
        """Return the consumer groups that the brokers know for the topic."""
        known = list(filterfalse(is_broker_group, await groups_of(session, topic)))
        await _require_stopped(filling, offsets if keeps_offsets else {*offsets, *known})
        return known

    is_filled = await filling.inspect()
    before = sum(filling.done.values())
    if not is_filled:
        await despite_failover(require_stopped)
        await filling.create()
        with progress("restoring") as on_progress:
            await filling.fill(on_progress)
        known = await despite_failover(require_stopped)
        # Also those that have stopped meanwhile: their last commit was of the deleted topic.
        await filling.put_offsets(offsets, {*earlier_groups, *known})
        if not keeps_offsets:
            output.warn(
                "the messages have new offsets. Reset consumers that store offsets themselves,"
                " such as broadcasting ones"
            )
    elif offsets:
        output.warn("the topic is open already, so the consumer offsets stay as they are")
    await filling.open()
    return sum(filling.done.values()) - before


async def _require_stopped(filling: Filling, groups: Collection[str]) -> None:
    """A running consumer keeps its offsets, and overwrites those at the brokers."""
    session, topic = filling.session, filling.target.topic
    running = [
        group
        for group in sorted(groups)
        if any(topic in c.subscription_table for c in await connections_of(session, group))
    ]
    if running:
        raise AdminError(
            f"the consumer group {', '.join(running)} has a running consumer of {topic}, which"
            " would keep its old offsets and could skip messages",
            "Stop it, and repeat the command",
        )

"""`ledgermq move copy`: gives new brokers the users, topics and consumer groups of the old ones."""

import asyncio
from collections.abc import Container, Iterable, Mapping, Sequence

import click

from ledgermq.admin import output
from ledgermq.admin.cluster.cluster_state import brokers_of_side, read_cluster
from ledgermq.admin.cluster.facts import Broker
from ledgermq.admin.cluster.uncounted import uncounted
from ledgermq.admin.command import CommonOptions, subcommand
from ledgermq.admin.duration import Duration
from ledgermq.admin.options import TIMEOUT
from ledgermq.client.admin.groups import put_group, put_offset, stored_offsets
from ledgermq.client.admin.session import Session
from ledgermq.client.admin.topics import additions, put_topic, queue_ends
from ledgermq.client.errors import AdminError

from .copying import Plan, plan, wanted_topics
from .order_values import put_order_value
from .users import copy_users

# Consumers need up to 50 s to find new queues.
FIND_QUEUES_S = 60


@subcommand(
    "copy",
    help_text="Give the brokers of ledgermq the users, topics and consumer groups of the Java"
    " brokers that have the same name servers. Topics are read-only at first, until all consumers"
    " know them. After an interruption, repeat the command: it resumes.",
    examples="""
        ledgermq move copy -n "OLD:9876;NEW:9876"
        ledgermq move copy -n "OLD:9876;NEW:9876" -t Orders -t Refunds   these topics only
        ledgermq move copy -n "OLD:9876;NEW:9876" --back   from ledgermq to Java
    """,
    modifies=True,
)
@click.option(
    "-t", "--topic", "names", multiple=True, help="Copy this topic only; may be repeated."
)
@click.option("--back", is_flag=True, help="From the brokers of ledgermq to those of Java.")
@click.option(
    "--pause",
    "pause_s",
    type=Duration(0),
    default=f"{FIND_QUEUES_S}s",
    show_default=True,
    help="How long topics are read-only. Consumers need up to 50 s to find new queues.",
)
@TIMEOUT
async def copy(
    common: CommonOptions, names: Sequence[str], back: bool, pause_s: float, timeout_ms: int
) -> None:
    """Create users, groups and read-only topics, wait, then make the topics writable."""
    async with common.session(timeout_ms) as session:
        old = await read_cluster(session, own=back)
        targets = await brokers_of_side(session, own=not back)
        topics, left_out = wanted_topics(old.brokers)
        if names:
            topics, left_out = _only(names, topics), _only(names, left_out)
            _check_names(names, {**topics, **left_out})
        groups = {name: group for broker in old.brokers for name, group in broker.groups.items()}
        ordered = old.ordered_topics() & topics.keys()
        plans = {target.name: plan(topics, groups, target, ordered) for target in targets}
        for target in targets:
            found = plans[target.name]
            await copy_users(session, old.brokers, target, found)
            if found.users:
                common.progress(
                    f"{target.name}: {len(found.users)} users created, with their rules"
                )
            await create_missing(session, target, found)
            created = f"{len(found.groups)} groups and {len(found.topics)} read-only topics"
            common.progress(f"{target.name}: {created} created")
        if any(found.to_open for found in plans.values()):
            common.progress(f"Waiting {pause_s:g} s for consumers to find the new queues")
            await asyncio.sleep(pause_s)
        readers = await _readers(session, old.brokers, topics, groups)
        for target in targets:
            accepted = {
                topic: [g for g in its_groups if f"group {g}" not in plans[target.name].rejected]
                for topic, its_groups in readers.items()
            }
            await add_start_offsets(session, target.address, accepted)
            for topic in plans[target.name].to_open:
                await put_topic(session, target.address, topic)
            opened = len(plans[target.name].to_open)
            common.progress(f"{target.name}: {opened} topics opened for producers")
        for name, value in _only(topics, old.order_values).items():
            await put_order_value(session, name, value)  # the new name servers lack it
    _report(common, plans, left_out)
    _warn_of_uncounted(old.brokers)
    if rejected := {what: why for found in plans.values() for what, why in found.rejected.items()}:
        raise AdminError(
            "; ".join(f"{what} was rejected: {why}" for what, why in rejected.items()),
            "All others are copied. Correct these at the old brokers, and repeat the command",
        )


def _only[T](names: Container[str], rows: Mapping[str, T]) -> dict[str, T]:
    return {name: row for name, row in rows.items() if name in names}


def _check_names(names: Iterable[str], found: Container[str]) -> None:
    if unknown := [name for name in names if name not in found]:
        raise AdminError(
            f"the old brokers have no topic {', '.join(unknown)}; nothing was copied",
            "List their topics: mqadmin topicList",
        )


async def create_missing(session: Session, target: Broker, found: Plan) -> None:
    """Create groups and read-only topics one by one: Java 4.9 has no batch requests."""
    for group in found.groups:
        changes = {f"+{name}": value for name, value in group.attributes.items()}
        with found.recording_rejection(f"group {group.group_name}"):
            await put_group(session, target.address, group, changes)
    for topic in found.topics:
        with found.recording_rejection(f"topic {topic.topic_name}"):
            await put_topic(session, target.address, topic, additions(topic.attributes))
    found.to_open = [t for t in found.to_open if f"topic {t.topic_name}" not in found.rejected]


async def _readers(
    session: Session, brokers: Iterable[Broker], topics: Container[str], groups: Container[str]
) -> dict[str, set[str]]:
    """Return for each of `topics` those of `groups` that have offsets in it at the brokers."""
    found: dict[str, set[str]] = {}
    for broker in brokers:
        for topic, group in await stored_offsets(session, broker.address):
            if topic in topics and group in groups:
                found.setdefault(topic, set()).add(group)
    return found


async def add_start_offsets(
    session: Session, address: str, readers: Mapping[str, Iterable[str]]
) -> None:
    """Let the consumer groups of each topic start at offset 0 of its empty queues at a broker.

    Without an offset, a consumer that finds a new queue late may start at the queue's end.
    """
    known = await stored_offsets(session, address)
    for topic, groups in readers.items():
        ends = await queue_ends(session, address, topic)
        for group in groups:
            for queue_id, end in enumerate(ends):
                if not end and queue_id not in known.get((topic, group), {}):
                    await put_offset(session, address, group, topic, queue_id, 0)


def _warn_of_uncounted(brokers: Iterable[Broker]) -> None:
    for broker in brokers:
        for kind in uncounted(broker):
            output.warn(f"drain cannot count {kind.subject} at {broker.name}. {kind.next_step}")


def _report(common: CommonOptions, plans: Mapping[str, Plan], left_out: Mapping[str, str]) -> None:
    different = {name: found.different for name, found in plans.items() if found.different}
    if common.as_json:
        created = {
            name: {
                "groups": [group.group_name for group in found.groups],
                "topics": [topic.topic_name for topic in found.to_open],
                **({"users": sorted(found.users)} if found.users else {}),
            }
            for name, found in plans.items()
        }
        output.show_json({"created": created, "different": different, "leftOut": dict(left_out)})
    for name, what in different.items():
        output.warn(f"{name} has other settings, which were kept: {', '.join(what)}")
    if held := sorted({name for found in plans.values() for name in found.held}):
        output.warn(
            f"read-only, so that keys stay in order: {', '.join(held)}. For each of them: ledgermq"
            " move switch -t TOPIC"
        )
    for name, feature in left_out.items():
        output.warn(
            f"the topic {name} was left out: ledgermq has no {feature}. Leave it at the old"
            " brokers, or create it by hand as an ordinary topic"
        )

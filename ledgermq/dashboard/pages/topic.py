"""The page of one topic: queues, consumer groups, and forms that add or remove queues."""

from collections.abc import Mapping, Sequence
from functools import partial

from ledgermq.base.clock import wall_ms
from ledgermq.base.tasks import gather
from ledgermq.client.admin.admin import QueueLag
from ledgermq.client.admin.brokers import message_counts
from ledgermq.client.admin.groups import groups_of
from ledgermq.client.admin.session import present_leaders
from ledgermq.client.admin.topics import offset_at, system_topics, topic_configs, topic_offsets
from ledgermq.dashboard.formats import moment, rate
from ledgermq.dashboard.routes import Ask, page
from ledgermq.dashboard.view import (
    Badge,
    Card,
    Code,
    Column,
    Empty,
    Figure,
    Figures,
    Link,
    Page,
    Table,
    url,
)
from ledgermq.remoting.bodies.registration import RESERVE_TIME, TopicConfig
from ledgermq.remoting.bodies.stats import MessageQueue, TopicOffset
from ledgermq.remoting.names import PERM_READ, PERM_WRITE

from .consumer_actions import topic_forms as consumer_forms
from .topic_actions import closing_queues, topic_forms

_DAY_MS = 86_400_000


def permission(ask: Ask, bits: int) -> Badge:
    """Return what clients may do with a topic."""
    bits &= PERM_READ | PERM_WRITE
    return Badge(ask.t(f"permission_{bits}"), "plain" if bits == PERM_READ | PERM_WRITE else "warn")


@page("/topic")
async def topic(ask: Ask) -> Page:
    """Show queues, consumers and route."""
    t, name, session = ask.t, ask.value("name"), ask.session
    settings, offsets, groups, systems, counts = await gather(
        topic_configs(session, name),
        topic_offsets(session, name),
        groups_of(session, name),
        session.at_leaders(system_topics),
        session.at_leaders(partial(message_counts, topic=name)),
    )
    system = set().union(*systems.values())
    per_second = sum(count.stats_minute.tps for count in counts.values())
    shown, pager = ask.page_of("/topic", groups)
    lags = dict(zip(shown, await gather(*(ask.admin.lag(g, name) for g in shown)),
                    strict=True))  # fmt: skip
    config = next(iter(settings.values()))
    queues = [
        [q.broker_name, q.queue_id, o.min_offset, o.max_offset, o.max_offset - o.min_offset,
         moment(o.last_update_timestamp)]
        for q, o in sorted(offsets.items())
    ]  # fmt: skip
    queue_columns = [
        Column(t("group")), Column(t("queue"), right=True), Column(t("min_offset"), right=True),
        Column(t("max_offset"), right=True), Column(t("messages"), right=True),
        Column(t("last_message")),
    ]  # fmt: skip
    figures = [
        Figure(t("messages"), ask.total(sum(o.max_offset - o.min_offset for o in offsets.values())),
               t("kept_hint")),
        Figure(t("rate_in"), rate(per_second), t("per_second")),
        Figure(t("last_24_hours"), await _last_day(ask, offsets), t("messages_stored")),
        Figure(t("permission"), permission(ask, config.perm)),
        Figure(t("type"), config.attributes.get("message.type", "NORMAL")),
        _retention(ask, config),
    ]  # fmt: skip
    forms = topic_forms(ask, name, settings) if ask.operates and name not in system else []
    return Page(
        name,
        [
            *closing_queues(ask, name, settings, lags),
            Figures(figures),
            Card(t("consumers"), [_consumers(ask, name, lags), pager]),
            Card(t("queues"), [Table(queue_columns, queues)]),
            Card(t("route"), [_route(ask, settings)]),
        ],
        [Link(t("show_messages"), url("/messages", topic=name)), *forms],
        above=Link(t("topics"), "/topics"),
    )


async def _last_day(ask: Ask, offsets: Mapping[MessageQueue, TopicOffset]) -> int | str:
    """Count by the offsets, because a broker's own counts end with its leadership."""
    since_ms, groups = wall_ms() - _DAY_MS, (await ask.session.cluster_info()).broker_addr_table
    leaders = present_leaders(groups.values())

    async def of(queue: MessageQueue) -> int:
        place = leaders[queue.broker_name], queue.topic, queue.queue_id
        return max(0, offsets[queue].max_offset - await offset_at(ask.session, *place, since_ms))

    used = (q for q, o in offsets.items() if o.last_update_timestamp >= since_ms)
    return ask.total(sum(await gather(*(of(q) for q in used if q.broker_name in leaders))))


def _retention(ask: Ask, config: TopicConfig) -> Figure:
    t, name, hours = ask.t, config.topic_name, config.reserve_hours
    if not hours:
        return Figure(t("retention"), t("retention_default"))
    brokers = ask.watch.brokers.values()
    if any(name in b.info.ignored_reserve_times for b in brokers):
        return Figure(t("retention"), f"{hours} h", t("retention_ignored"), "warn")
    return Figure(t("retention"), f"{hours} h", RESERVE_TIME)


def _consumers(ask: Ask, name: str, lags: Mapping[str, Sequence[QueueLag]]) -> Table:
    t = ask.t
    rows = [
        [
            Link(group, url("/consumer", group=group)),
            ask.total(sum(queue.lag for queue in queues)),
            sum(queue.in_flight for queue in queues),
            consumer_forms(ask, group, name) if ask.operates else "",
        ]
        for group, queues in lags.items()
    ]
    columns = [Column(t("consumer_group")), Column(t("behind"), right=True, hint=t("lag_hint")),
               Column(t("in_flight"), right=True, hint=t("in_flight_hint")),
               Column("", right=True)]  # fmt: skip
    return Table(columns, rows, Empty(t("no_readers"), t("no_readers_next")))


def _route(ask: Ask, settings: Mapping[str, TopicConfig]) -> Table:
    t, groups = ask.t, ask.watch.groups()
    rows = [
        [name, config.write_queue_nums, config.read_queue_nums, permission(ask, config.perm),
         [Code(b.address) for b in groups.get(name, [])]]
        for name, config in settings.items()
    ]  # fmt: skip
    columns = [Column(t("group")), Column(t("write_queues"), right=True),
               Column(t("read_queues"), right=True), Column(t("permission")),
               Column(t("addresses"))]  # fmt: skip
    return Table(columns, rows)

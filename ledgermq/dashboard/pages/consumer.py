"""One consumer group: its lag over the last hour, its queues and its members."""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import groupby

from ledgermq.base.clock import wall_ms
from ledgermq.base.errors import LedgerMQError
from ledgermq.base.tasks import gather, wait_up_to
from ledgermq.client.admin.admin import QueueLag
from ledgermq.client.admin.connections import connected_consumers, running_info
from ledgermq.client.admin.groups import group_settings
from ledgermq.client.admin.health import group_health, held_bytes
from ledgermq.client.result import MessageQueue
from ledgermq.dashboard.acting import require_group
from ledgermq.dashboard.formats import NOTHING, moment, size
from ledgermq.dashboard.routes import Ask, page
from ledgermq.dashboard.view import (
    Card,
    Chart,
    Code,
    Column,
    Empty,
    Figure,
    Figures,
    Link,
    Notice,
    Page,
    Search,
    Table,
    hidden,
    url,
)
from ledgermq.remoting.bodies.consumer import Connection, ConsumerRunningInfo
from ledgermq.remoting.client_versions import version_text

from .consumer_actions import group_forms, topic_forms
from .consumer_health import finding_cards, lag_time, state_badge
from .consumer_keys import stuck_key_cards
from .consumers import mode_of

# Most queues, and most members, on the page. Of a larger group only members on the page are asked.
_MOST = 200
# A frozen member must not delay the page that names it.
_MEMBERS_S = 2.0


@page("/consumer")
async def consumer(ask: Ask) -> Page:
    """Show the state, its causes, the queues and the members."""
    t, group = ask.t, ask.value("group")
    queues, members, health, stuck, settings = await gather(
        ask.admin.lag(group),
        connected_consumers(ask.session, group),
        group_health(ask.session, group),
        ask.admin.stuck_keys(group),
        group_settings(ask.session, group),
    )
    clients = members.connection_set if members else []
    if not (queues or clients):
        await require_group(ask, group)
    chosen = ask.matching(clients, lambda c: f"{c.client_id} {c.client_addr}")
    asked = clients if len(clients) <= _MOST else chosen[:_MOST]
    infos = await _infos(ask, group, [client.client_id for client in asked])
    lag = sum(queue.lag for queue in queues)
    mode = mode_of(ask, members.consume_type, members.message_model) if members else (NOTHING, "")
    state = state_badge(ask, health)
    figures = [
        Figure(t("state"), state.text, tone=state.tone),
        Figure(t("behind"), ask.total(lag), t("lag_hint")),
        Figure(t("lag_time"), lag_time(health), t("lag_time_hint")),
        Figure(t("in_flight"), ask.total(sum(q.in_flight for q in queues)), t("in_flight_hint")),
        Figure(t("members"), len(clients), t("connected"), "good" if members else "warn"),
        Figure(t("mode"), *mode) if clients or not lag else await _held(ask, group),
    ]  # fmt: skip
    chart = Chart({t("behind"): list(ask.watch.lags.get(group, ()))}, wall_ms())
    return Page(
        group,
        [
            *([Notice(t("consuming_off"))] if settings and not settings.consume_enable else []),
            Figures(figures),
            *stuck_key_cards(ask, group, stuck),
            *finding_cards(ask, health),
            Card(t("behind"), [chart], note=t("last_hour")),
            *_search(ask, group, max(len(queues), len(clients)) > _MOST),
            *_topics(ask, group, queues, infos),
            Card(t("members"), _members(ask, chosen, infos)),
        ],
        group_forms(ask, group, settings) if ask.operates else [],
        above=Link(t("consumers"), "/consumers"),
    )


async def _held(ask: Ask, group: str) -> Figure:
    """Return the disk space that a stopped group keeps from retention."""
    held = None if ask.watch.missing() else await held_bytes(ask.session, group)
    text = ask.t("state_unknown") if held is None else size(held)
    return Figure(ask.t("held_bytes"), text, ask.t("held_bytes_hint"))


def _search(ask: Ask, group: str, is_long: bool) -> Iterable[Search]:
    """Let the user choose topics, queues by their member, and members of a large group."""
    if is_long or ask.value("q"):
        search = ask.search(ask.t("search_group"))
        yield replace(search, fields=[*search.fields, *hidden(group=group)])


async def _infos(ask: Ask, group: str, ids: Sequence[str]) -> dict[str, ConsumerRunningInfo]:
    """Return the status reports of the members that respond in time."""
    found = {}

    async def add(client_id: str) -> None:
        with suppress(LedgerMQError):
            found[client_id] = await running_info(ask.session, group, client_id)

    await wait_up_to(_MEMBERS_S, gather(*map(add, ids)))
    return found


def _subscriptions(info: ConsumerRunningInfo) -> frozenset[tuple[str, str]]:
    return frozenset((s.topic, s.sub_string) for s in info.subscription_set)


def _topics(
    ask: Ask, group: str, queues: Sequence[QueueLag], infos: Mapping[str, ConsumerRunningInfo]
) -> Iterable[object]:
    t = ask.t
    owners = {
        (queue.topic, queue.broker_name, queue.queue_id): client
        for client, info in infos.items()
        for queue in info.mq_table
    }

    def owner(queue: MessageQueue) -> str:
        return owners.get((queue.topic, queue.broker_name, queue.queue_id), NOTHING)

    behind: dict[str, int] = defaultdict(int)
    for queue in queues:
        behind[queue.queue.topic] += queue.lag
    chosen = ask.matching(queues, lambda q: f"{q.queue.topic} {owner(q.queue)}")
    # Retry topics, which begin with %, last.
    chosen.sort(key=lambda q: q.queue.topic[0] == "%")
    shown, more = ask.first_of(chosen, _MOST)
    columns = [
        Column(t("group")), Column(t("queue"), right=True), Column(t("max_offset"), right=True),
        Column(t("group_offset"), right=True), Column(t("behind"), right=True),
        Column(t("last_consumed")), Column(t("member")),
    ]  # fmt: skip
    for topic, lags in groupby(shown, lambda q: q.queue.topic):
        rows = [
            [q.queue.broker_name, q.queue.queue_id, q.end, q.committed, q.lag,
             moment(int(q.committed_until.timestamp() * 1000)) if q.committed_until else None,
             Code(owner(q.queue))]
            for q in lags
        ]  # fmt: skip
        link = Link(t("to_topic"), url("/topic", name=topic))
        forms = topic_forms(ask, group, topic) if ask.operates else []
        note = t("behind_count", count=ask.total(behind[topic]))
        yield Card(topic, [Table(columns, rows)], [link, *forms], note)
    yield from more


def _members(
    ask: Ask, members: Sequence[Connection], infos: Mapping[str, ConsumerRunningInfo]
) -> list[object]:
    t = ask.t
    shown, more = ask.first_of(members, _MOST)
    rows = [
        [
            Code(client.client_id),
            Code(client.client_addr),
            f"{client.language} {version_text(client.version)}",
            ", ".join(f"{topic} ({tags})" for topic, tags in sorted(_subscriptions(info)))
            if (info := infos.get(client.client_id))
            else None,
            len(info.mq_table) if info else None,
        ]
        for client in shown
    ]
    columns = [Column(t("client")), Column(t("address")), Column(t("language")),
               Column(t("subscriptions")), Column(t("queues"), right=True)]  # fmt: skip
    if ask.value("q"):
        empty = Empty(t("nothing_found", text=ask.value("q")))
    else:
        empty = Empty(t("no_members"), t("no_members_next"))
    return [Table(columns, rows, empty), *more]

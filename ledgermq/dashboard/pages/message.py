"""The page of one message: properties, body, producer and consumer groups."""

import asyncio

from ledgermq.client.admin.groups import groups_of
from ledgermq.client.admin.messages import message_at
from ledgermq.client.admin.traces import Report, reports
from ledgermq.dashboard.formats import moment, size
from ledgermq.dashboard.routes import Ask, page
from ledgermq.dashboard.view import (
    Badge,
    Card,
    Code,
    Column,
    Empty,
    Facts,
    Link,
    Notice,
    Page,
    Table,
    Text,
    url,
)
from ledgermq.remoting.message import MessageExt

from .message_actions import message_forms, place_in
from .messages import keys_text


@page("/message", every_s=5.0)
async def message(ask: Ask) -> Page:
    """Show the message at a place."""
    t = ask.t
    found = await message_at(ask.session, place_in(ask))
    told, consumed = await asyncio.gather(
        reports(ask.session, found.msg_id), _consumption(ask, found)
    )
    facts = {
        t("topic"): Link(found.topic, url("/topic", name=found.topic)),
        t("message_id"): Code(found.msg_id),
        t("offset_id"): Code(found.offset_msg_id),
        t("place"): t(
            "place_value", group=found.broker_name, queue=found.queue_id, offset=found.queue_offset
        ),
        t("tag"): found.tag or None,
        t("keys"): keys_text(found) or None,
        t("sent"): f"{moment(found.born_timestamp_ms)}, {found.born_host}",
        t("stored"): f"{moment(found.store_timestamp_ms)}, {found.store_host}",
        t("deliveries_failed"): found.reconsume_times,
    }
    warning = [Notice(found.unpack_error)] if found.unpack_error else []
    body = Text(found.body.decode(errors="replace"))
    return Page(
        t("message"),
        [
            Card(t("message"), [Facts(facts)]),
            Card(t("body"), [*warning, body], note=size(len(found.body))),
            Card(t("properties"), [Facts(found.properties)]),
            Card(t("consumers"), [consumed]),
            Card(t("trace"), [_trace(ask, told)]),
        ],
        await message_forms(ask, found) if ask.operates else [],
        above=Link(t("messages"), url("/messages", topic=found.topic)),
    )


async def _consumption(ask: Ask, found: MessageExt) -> Table:
    """Return how far each consumer group of the topic is, compared with the message."""
    t = ask.t
    groups = await groups_of(ask.session, found.topic)
    lags = await asyncio.gather(*(ask.admin.lag(group, found.topic) for group in groups))
    rows = []
    for group, queues in zip(groups, lags, strict=True):
        passed = any(
            queue.committed > found.queue_offset
            for queue in queues
            if (queue.queue.broker_name, queue.queue.queue_id)
            == (found.broker_name, found.queue_id)
        )
        state = Badge(t("consumed"), "good") if passed else Badge(t("not_consumed"), "warn")
        rows.append([Link(group, url("/consumer", group=group)), state])
    columns = [Column(t("consumer_group")), Column(t("state"))]
    return Table(columns, rows, Empty(t("no_readers"), t("no_readers_next")))


def _trace(ask: Ask, told: list[Report]) -> Table:
    t = ask.t
    rows = [
        [moment(r.at_ms), t("sent" if r.sent else "consumed"), r.group, Code(r.host),
         f"{r.took_ms} ms", Badge(t("succeeded"), "good") if r.succeeded
         else Badge(t("failed"), "bad")]
        for r in told
    ]  # fmt: skip
    columns = [Column(t("time")), Column(t("event")), Column(t("group")), Column(t("address")),
               Column(t("took"), right=True), Column(t("state"))]  # fmt: skip
    return Table(columns, rows, Empty(t("no_trace"), t("no_trace_next")))

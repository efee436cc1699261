"""The page of one message: properties, body, producer and consumer groups."""

import re
from collections.abc import Container

from ledgermq.base.tasks import gather
from ledgermq.client.admin.groups import groups_of
from ledgermq.client.admin.messages import by_key, message_at, place_of
from ledgermq.client.admin.traces import Report, reports
from ledgermq.dashboard.formats import hex_lines, moment, size
from ledgermq.dashboard.routes import ROWS, Ask, page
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
    Tone,
    url,
)
from ledgermq.remoting.message import MessageExt
from ledgermq.remoting.names import DLQ_PREFIX

from .message_actions import message_forms, place_in
from .messages import keys_text

_TEXT_CHARS, _HEX_BYTES = 256 << 10, 4096
_CONTROLS = re.compile(r"[\0-\x08\x0b\x0c\x0e-\x1f\x7f]")
_TONES: dict[str, Tone] = {"dead": "bad", "passed": "plain", "waiting": "warn", "unknown": "plain"}


@page("/message", every_s=5.0)
async def message(ask: Ask) -> Page:
    """Show the message at a place."""
    t = ask.t
    found = await message_at(ask.session, place_in(ask))
    told, consumed = await gather(reports(ask.session, found.msg_id), _consumption(ask, found))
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
    download = Link(t("download"), url("/message/body", **place_of(found)._asdict()))
    return Page(
        t("message"),
        [
            Card(t("message"), [Facts(facts)]),
            Card(
                t("body"),
                [*warning, *_shown(ask, found.body)],
                [download],
                note=size(len(found.body)),
            ),
            Card(t("properties"), [Facts(found.properties)]),
            Card(t("consumers"), consumed),
            Card(t("trace"), [_trace(ask, told)]),
        ],
        await message_forms(ask, found) if ask.operates else [],
        above=Link(t("messages"), url("/messages", topic=found.topic)),
    )


async def body(ask: Ask) -> bytes:
    """Return the body of the message at a place."""
    return (await message_at(ask.session, place_in(ask))).body


def _shown(ask: Ask, data: bytes) -> list[Text | Notice]:
    """Return a body as its text, or in hexadecimal digits if it is none."""
    text = data.decode(errors="replace")
    is_text = text.encode() == data and not _CONTROLS.search(text)
    most = _TEXT_CHARS if is_text else _HEX_BYTES
    cut = [Notice(ask.t("body_cut"))] if len(text if is_text else data) > most else []
    return [*cut, Text(text[:most] if is_text else hex_lines(data[:most]))]


async def _consumption(ask: Ask, found: MessageExt) -> list[object]:
    """Return what is known about the message in each consumer group of its topic."""
    t = ask.t
    groups, more = ask.first_of(await groups_of(ask.session, found.topic), ROWS)
    topics = await ask.session.topics()
    states = await gather(*(_state(ask, found, group, topics) for group in groups))
    rows = [
        [Link(group, url("/consumer", group=group)), Badge(t(f"message_{state}"), _TONES[state]),
         t(f"message_{state}_hint")]
        for group, state in zip(groups, states, strict=True)
    ]  # fmt: skip
    columns = [Column(t("consumer_group")), Column(t("state")), Column("")]
    return [Table(columns, rows, Empty(t("no_readers"), t("no_readers_next"))), *more]


async def _state(ask: Ask, found: MessageExt, group: str, topics: Container[str]) -> str:
    """Offsets do not say whether a handler has succeeded, nor which later messages are finished."""
    dead = DLQ_PREFIX + group
    if dead in topics and await by_key(ask.session, dead, found.msg_id, 1, unique=True):
        return "dead"
    for at in await ask.admin.lag(group, found.topic):
        if (at.queue.broker_name, at.queue.queue_id) == (found.broker_name, found.queue_id):
            if found.queue_offset < at.committed:
                return "passed"
            finished = max(0, at.end - at.committed - at.lag)
            if found.queue_offset >= at.committed + at.in_flight + finished:
                return "waiting"
    return "unknown"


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

"""Search for messages by topic and time, by key, and by id."""

from collections.abc import Sequence
from datetime import datetime

from ledgermq.client.admin.messages import by_key, by_offset_id, place_of
from ledgermq.client.admin.session_reads import newest, newest_first
from ledgermq.client.errors import AdminError
from ledgermq.dashboard.formats import moment, size
from ledgermq.dashboard.routes import ROWS, Ask, page
from ledgermq.dashboard.view import Card, Code, Column, Empty, Field, Link, Page, Search, Table, url
from ledgermq.remoting.message import MessageExt

_WAYS = ("time", "key", "id")
_BODY_CHARS = 80
# Topics that the search suggests.
_SUGGESTED = 500


@page("/messages", every_s=3.0)
async def messages(ask: Ask) -> Page:
    """Show the messages that the search finds."""
    t, topic, way = ask.t, ask.value("topic"), ask.choice("by", _WAYS)
    names = await ask.session.topics()
    near = names if topic in names else [n for n in names if topic.lower() in n.lower()]
    suggested = dict.fromkeys(near[:_SUGGESTED], "")
    fields = [Field("topic", t("topic"), topic, choices=suggested)]
    if way == "time":
        fields += times(ask)
    else:
        fields.append(Field("q", t(f"search_{way}"), ask.value("q")))
    search = Search(fields, {way: t(f"by_{way}") for way in _WAYS}, "by", way)
    if topic not in names:
        empty = Empty(t("choose_topic"), t("choose_topic_next"))
        return Page(t("messages"), [search, Card(t("messages"), [empty])])
    found = await _find(ask, topic, way)
    empty = Empty(t("no_messages"), t("no_messages_next"))
    note = t("newest_first", count=ROWS) if way == "time" else ""
    table = Card(topic, [_table(ask, found, empty)], note=note)
    return Page(t("messages"), [search, table])


async def _find(ask: Ask, topic: str, way: str) -> list[MessageExt]:
    text = ask.value("q")
    if way == "time":
        return await newest(ask.session, topic, ROWS, time_of(ask, "begin"), time_of(ask, "end"))
    if not text:
        return []
    if way == "key":
        return newest_first(await by_key(ask.session, topic, text, ROWS))
    by_sender = await by_key(ask.session, topic, text, ROWS, unique=True)
    return newest_first(by_sender) or await by_offset_id(ask.session, text)


def times(ask: Ask) -> list[Field]:
    """Return the fields for a time; both may be empty."""
    return [
        Field(name, ask.t(name), ask.value(name), "datetime-local", required=False)
        for name in ("begin", "end")
    ]


def time_of(ask: Ask, name: str) -> int | None:
    """Return a field's time in ms since 1970, None if it is empty.

    Raises:
        AdminError: it is no time.
    """
    text = ask.value(name)
    if not text:
        return None
    try:
        return int(datetime.fromisoformat(text).astimezone().timestamp() * 1000)
    except (ValueError, OverflowError) as e:
        raise AdminError(f"{text!r} is no time", "Write it like 2025-11-21T09:30:00") from e


def _table(ask: Ask, found: Sequence[MessageExt], empty: Empty) -> Table:
    """Return a table with a row for each message."""
    t = ask.t
    rows = [
        [
            Link(moment(m.store_timestamp_ms), url("/message", **place_of(m)._asdict())),
            m.tag,
            keys_text(m),
            excerpt(m.body),
            size(len(m.body)),
            Code(m.msg_id),
        ]
        for m in found
    ]
    columns = [Column(t("stored")), Column(t("tag")), Column(t("keys")), Column(t("body")),
               Column(t("size"), right=True), Column(t("message_id"))]  # fmt: skip
    return Table(columns, rows, empty)


def keys_text(message: MessageExt) -> str:
    """Return the ordering key and the search keys of a message, each once."""
    return " ".join(dict.fromkeys([message.key, *message.keys]))


def excerpt(body: bytes) -> str:
    """Return the beginning of a body."""
    text = body[: 4 * _BODY_CHARS].decode(errors="replace")
    return text if len(text) <= _BODY_CHARS else f"{text[:_BODY_CHARS]}…"

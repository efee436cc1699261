"""Search for messages by topic and time, by key, and by id."""

from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

from ledgermq.client.admin.messages import by_key, by_offset_id, place_of
from ledgermq.client.admin.session_reads import Rank, newest, newest_first, rank_of
from ledgermq.client.errors import AdminError
from ledgermq.dashboard.formats import moment, parse_time, size
from ledgermq.dashboard.routes import ROWS, Ask, page
from ledgermq.dashboard.view import (
    Card,
    Code,
    Column,
    Empty,
    Field,
    Link,
    Page,
    Pager,
    Search,
    Table,
    url,
)
from ledgermq.remoting.message import MessageExt
from ledgermq.remoting.names import PERM_READ

_WAYS = ("time", "key", "id")
_BODY_CHARS = 80
# Brokers return no more for one key.
_MOST_BY_KEY = 64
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
    if way != "time":
        fields.append(Field("q", t(f"search_{way}"), ask.value("q")))
    if way != "id":
        fields += times(ask)
    search = Search(fields, {way: t(f"by_{way}") for way in _WAYS}, "by", way)
    if topic not in names:
        empty = Empty(t("choose_topic"), t("choose_topic_next"))
        if topic:
            empty = Empty(t("no_such_topic", name=topic), t("no_such_topic_next"))
        return Page(t("messages"), [search, Card(t("messages"), [empty])])
    try:
        found, pager = await _find(ask, topic, way)
    except AdminError as e:  # the search stays, so that the user can correct it
        return Page(t("messages"), [search, Card(topic, [Empty(e.problem, e.next_step)])])
    empty = Empty(t("no_messages"), t("no_key_next" if way == "key" else "no_messages_next"))
    return Page(t("messages"), [search, Card(topic, [_table(ask, found, empty), pager])])


async def _find(ask: Ask, topic: str, way: str) -> tuple[Sequence[MessageExt], Pager]:
    session, text = ask.session, ask.value("q")
    if not any(data.perm & PERM_READ for data in (await session.route(topic)).queue_datas):
        raise AdminError(ask.t("not_readable", name=topic), ask.t("not_readable_next"))
    if way == "time":
        return await page_by_time(ask, "/messages", topic)
    found: list[MessageExt] = []
    if text and way == "key":
        begin_ms, end_ms = time_range(ask)
        found = await by_key(session, topic, text, _MOST_BY_KEY, begin_ms=begin_ms, end_ms=end_ms)
    elif text:
        found = await _by_id(ask, topic, text)
    shown, pager = ask.page_of("/messages", newest_first(found))
    if way == "key" and found and await _is_cut(ask, topic, found):
        pager = replace(pager, text=f"{pager.text}. {ask.t('search_cut')}")
    return shown, pager


async def _by_id(ask: Ask, topic: str, text: str) -> list[MessageExt]:
    """Return the messages with an id of a producer or of a broker; most ids are in upper case."""
    for spelling in dict.fromkeys((text, text.upper())):
        if found := await by_key(ask.session, topic, spelling, ROWS, unique=True):
            return found
    found = await by_offset_id(ask.session, text)
    if found and found[0].topic != topic:
        raise AdminError(
            ask.t("id_of_other_topic", name=found[0].topic), ask.t("id_of_other_topic_next")
        )
    return found


async def _is_cut(ask: Ask, topic: str, found: Sequence[MessageExt]) -> bool:
    """Whether a key has older messages; a broker limits its response by count and by size."""
    if max(Counter(message.broker_name for message in found).values()) >= _MOST_BY_KEY:
        return True
    oldest = {m.broker_name: m.store_timestamp_ms for m in newest_first(found)}
    key, begin_ms, end_ms = ask.value("q"), time_range(ask)[0], max(oldest.values())
    older = await by_key(ask.session, topic, key, _MOST_BY_KEY, begin_ms=begin_ms, end_ms=end_ms)
    return bool(set(map(rank_of, older)) - set(map(rank_of, found)))


async def page_by_time(ask: Ask, path: str, topic: str) -> tuple[list[MessageExt], Pager]:
    """Return the newest messages before the query's `before`, and the links to the others."""
    before = None
    with suppress(ValueError):
        store_ms, queue_id, offset, broker_name = ask.value("before").split(":", 3)
        before = Rank(int(store_ms), broker_name, int(queue_id), int(offset))
    found = await newest(ask.session, topic, ROWS + 1, *time_range(ask), before)
    shown, older = found[:ROWS], ""
    if len(found) > ROWS:
        last = rank_of(shown[-1])
        text = f"{last.store_ms}:{last.queue_id}:{last.offset}:{last.broker_name}"
        older = url(path, **dict(ask.values) | {"before": text})
    first = url(path, **dict(ask.values) | {"before": ""}) if before else ""
    return shown, Pager(ask.t("newest_first", count=len(shown)), next=older, first=first)


def times(ask: Ask) -> list[Field]:
    """Return the fields for a time; both may be empty."""
    return [
        Field(name, ask.t(name), ask.value(name), "datetime-local", required=False)
        for name in ("begin", "end")
    ]


def time_range(ask: Ask) -> tuple[int | None, int | None]:
    """Return the first ms of the fields of `times`, and the one after their last second.

    Raises:
        AdminError: one is no time, or they are in the wrong order.
    """
    begin_ms, end_ms = time_of(ask, "begin"), time_of(ask, "end")
    if begin_ms is not None and end_ms is not None and begin_ms > end_ms:
        raise AdminError(ask.t("times_reversed"), ask.t("times_reversed_next"))
    return begin_ms, None if end_ms is None else end_ms + 1000


def time_of(ask: Ask, name: str) -> int | None:
    """Return a field's time in ms since 1970, None if it is empty.

    Raises:
        AdminError: it is no time.
    """
    text = ask.value(name)
    try:
        return max(0, parse_time(text)) if text else None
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

"""Messages that consumers have failed to process too often, by consumer group."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress

import msgspec

from ledgermq.client.admin.dead_letters import DeadLetter
from ledgermq.client.admin.messages import Place, message_at, place_of
from ledgermq.client.admin.replay import replayed_before
from ledgermq.client.admin.session import TopicMissingError
from ledgermq.client.admin.session_reads import ReadRange, rank_of, read_messages, readable_queues
from ledgermq.client.admin.topics import topic_offsets
from ledgermq.client.errors import ClientError
from ledgermq.dashboard.acting import require_group
from ledgermq.dashboard.formats import moment
from ledgermq.dashboard.routes import Ask, Done, action, page
from ledgermq.dashboard.view import (
    Badge,
    Card,
    Column,
    Empty,
    Field,
    Form,
    Link,
    Page,
    Pager,
    Search,
    Table,
    hidden,
    url,
)
from ledgermq.remoting.message import MessageExt
from ledgermq.remoting.names import DLQ_PREFIX, TOOLS_GROUP

from .messages import excerpt, keys_text, page_by_time, time_range, times

_MOST_MARKS = 100_000


@page("/dead-letters", every_s=3.0)
async def dead_letters(ask: Ask) -> Page:
    """Show the groups that have dead letters, or those of one group."""
    if group := ask.value("group"):
        return await _of_group(ask, group)
    t = ask.t
    topics = [name for name in await ask.session.topics() if name.startswith(DLQ_PREFIX)]
    found = [topic.removeprefix(DLQ_PREFIX) for topic in ask.matching(topics)]
    shown, pager = ask.page_of("/dead-letters", found)
    rows = await asyncio.gather(*(_row(ask, name) for name in shown))
    columns = [Column(t("consumer_group")), Column(t("messages"), right=True),
               Column(t("last_message"))]  # fmt: skip
    empty = Empty(t("no_dead_letters"), t("no_dead_letters_next"))
    table = Card(t("dead_letters"), [Table(columns, rows, _empty(ask, empty)), pager])
    return Page(t("dead_letters"), [ask.search(t("search_groups")), table], lead=t("dead_lead"))


async def _row(ask: Ask, group: str) -> list[object]:
    offsets = (await topic_offsets(ask.session, DLQ_PREFIX + group)).values()
    return [
        Link(group, url("/dead-letters", group=group)),
        ask.total(sum(o.max_offset - o.min_offset for o in offsets)),
        moment(max((o.last_update_timestamp for o in offsets), default=0)),
    ]


async def _of_group(ask: Ask, group: str) -> Page:
    t, found, pager = ask.t, list[MessageExt](), Pager("")
    with suppress(TopicMissingError):  # the first dead letter creates the topic
        found, pager = await page_by_time(ask, "/dead-letters", DLQ_PREFIX + group)
    waiting = await _not_redelivered(ask, group, found)
    search = Search([Field("group", value=group, kind="hidden"), *times(ask)])
    export = Link(t("export"), url("/dead-letters/export", **ask.values))
    return Page(
        group,
        [search, Card(t("dead_letters"), [_table(ask, found, waiting), pager])],
        [export, *(_forms(ask, group, waiting) if ask.operates and found else [])],
        above=Link(t("dead_letters"), "/dead-letters"),
    )


async def _not_redelivered(ask: Ask, group: str, found: Sequence[MessageExt]) -> list[MessageExt]:
    """Brokers store only up to where all letters are replayed; the dashboard knows its own too."""
    firsts: dict[tuple[str, int], int] = {}
    with suppress(ClientError):
        firsts = await replayed_before(ask.session, group)
    return [
        m
        for m in found
        if m.queue_offset >= firsts.get((m.broker_name, m.queue_id), 0)
        and (group, rank_of(m)) not in ask.watch.redelivered
    ]


def _table(ask: Ask, found: Sequence[MessageExt], waiting: Sequence[MessageExt]) -> Table:
    t, ranks = ask.t, set(map(rank_of, waiting))
    rows = []
    for m in found:
        letter, place = DeadLetter(m), url("/message", **place_of(m)._asdict())
        mark = [] if rank_of(m) in ranks else [Badge(t("redelivered"), "good")]
        rows.append([[Link(moment(m.store_timestamp_ms), place), *mark], letter.topic, m.tag,
                     keys_text(m), excerpt(m.body), letter.error, letter.attempts])  # fmt: skip
    names = ("stored", "original_topic", "tag", "keys", "body", "last_error")
    columns = [*(Column(t(name)) for name in names), Column(t("attempts"), right=True)]
    return Table(columns, rows, _empty(ask, Empty(t("no_messages"), t("no_messages_next"))))


def _empty(ask: Ask, usual: Empty) -> Empty:
    return Empty(ask.t("state_unknown")) if ask.watch.missing() else usual


def _forms(ask: Ask, group: str, waiting: Sequence[MessageExt]) -> list[Form]:
    t = ask.t
    places = " ".join(f"{m.broker_name}:{m.queue_id}:{m.queue_offset}" for m in waiting)
    again = Form(t("deliver_shown", count=len(waiting)), "/dead-letters/deliver",
                 hidden(group=group, places=places), t("deliver_hint"))  # fmt: skip
    delete = Form(t("delete_all"), "/dead-letters/delete", hidden(name=DLQ_PREFIX + group),
                  t("delete_dead_hint"), danger=True)  # fmt: skip
    return [again, delete] if waiting else [delete]


@action("/dead-letters/deliver")
async def deliver(ask: Ask) -> Done:
    """Redeliver the dead letters that a page has shown, unless that has happened meanwhile."""
    group, found = ask.value("group"), []
    for broker, queue, offset in (text.rsplit(":", 2) for text in ask.value("places").split()):
        place = Place(DLQ_PREFIX + group, broker, int(queue), int(offset))
        found.append(await message_at(ask.session, place))
    ids = await redeliver(ask, group, await _not_redelivered(ask, group, found))
    return Done(ask.t("delivered", count=len(ids)))


async def redeliver(ask: Ask, group: str, letters: Sequence[MessageExt]) -> list[str]:
    """Send copies, the oldest first, and mark each letter; return the ids of the copies."""
    await require_group(ask, group)
    ids, marks = list[str](), ask.watch.redelivered
    for letter in sorted(letters, key=rank_of):
        ids += await ask.admin.redeliver(DeadLetter(letter))
        marks[group, rank_of(letter)] = None
        if len(marks) > _MOST_MARKS:
            marks.popitem(last=False)
    return ids


# --- export ---------------------------------------------------------------------------------------


async def export(ask: Ask) -> AsyncIterator[bytes]:
    """Yield each dead letter of the chosen group and time as a line of JSON."""
    topic = DLQ_PREFIX + ask.value("group")
    wanted = ReadRange(TOOLS_GROUP, None, *time_range(ask))
    for queue in readable_queues(await ask.session.route(topic), topic, None, None):
        async for message in read_messages(ask.session, queue, wanted, 1 << 62):
            yield msgspec.json.encode(_exported(message)) + b"\n"


def _exported(message: MessageExt) -> dict[str, object]:
    """Return what identifies a message; a body that is no text is in base64."""
    try:
        body: dict[str, object] = {"body": message.body.decode()}
    except UnicodeDecodeError:
        body = {"bodyBase64": message.body}
    return {
        "msgId": message.msg_id,
        "topic": message.properties.get("RETRY_TOPIC", message.topic),
        "tag": message.tag,
        "keys": message.keys,
        "storeTimestamp": message.store_timestamp_ms,
        "properties": message.properties,
        **body,
    }

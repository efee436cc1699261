"""Messages that consumers have failed to process too often, by consumer group."""

import asyncio
from collections.abc import AsyncIterator, Sequence

import msgspec

from ledgermq.client.admin.dead_letters import DeadLetter
from ledgermq.client.admin.messages import Place, message_at, place_of
from ledgermq.client.admin.session_reads import ReadRange, read_messages, readable_queues
from ledgermq.client.admin.topics import topic_offsets
from ledgermq.dashboard.formats import moment
from ledgermq.dashboard.routes import ROWS, Ask, Done, action, page
from ledgermq.dashboard.view import (
    Card,
    Column,
    Empty,
    Field,
    Form,
    Link,
    Page,
    Search,
    Table,
    hidden,
    url,
)
from ledgermq.remoting.message import MessageExt
from ledgermq.remoting.names import DLQ_PREFIX, TOOLS_GROUP

from .messages import excerpt, keys_text, time_of, times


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
    table = Card(t("dead_letters"), [Table(columns, rows, empty), pager])
    return Page(t("dead_letters"), [ask.search(t("search_groups")), table], lead=t("dead_lead"))


async def _row(ask: Ask, group: str) -> list[object]:
    offsets = (await topic_offsets(ask.session, DLQ_PREFIX + group)).values()
    return [
        Link(group, url("/dead-letters", group=group)),
        sum(o.max_offset - o.min_offset for o in offsets),
        moment(max((o.last_update_timestamp for o in offsets), default=0)),
    ]


async def _of_group(ask: Ask, group: str) -> Page:
    t = ask.t
    found = await ask.admin.dead_letters(
        group, max=ROWS, since=time_of(ask, "begin"), before=time_of(ask, "end")
    )
    search = Search([Field("group", value=group, kind="hidden"), *times(ask)])
    export = Link(t("export"), url("/dead-letters/export", **ask.values))
    table = _table(ask, found)
    return Page(
        group,
        [search, Card(t("dead_letters"), [table], note=t("newest_first", count=ROWS))],
        [export, *(_forms(ask, group, found) if ask.operates else [])],
        above=Link(t("dead_letters"), "/dead-letters"),
    )


def _table(ask: Ask, found: Sequence[DeadLetter]) -> Table:
    t = ask.t
    rows = []
    for letter in found:
        m = letter.message
        stored = Link(moment(m.store_timestamp_ms), url("/message", **place_of(m)._asdict()))
        rows.append([stored, letter.topic, m.tag, keys_text(m), excerpt(m.body), letter.error,
                     letter.attempts])  # fmt: skip
    names = ("stored", "original_topic", "tag", "keys", "body", "last_error")
    columns = [*(Column(t(name)) for name in names), Column(t("attempts"), right=True)]
    return Table(columns, rows, Empty(t("no_messages"), t("no_messages_next")))


def _forms(ask: Ask, group: str, found: Sequence[DeadLetter]) -> list[Form]:
    t = ask.t
    messages = [letter.message for letter in found]
    places = " ".join(f"{m.broker_name}:{m.queue_id}:{m.queue_offset}" for m in messages)
    again = Form(t("deliver_shown", count=len(found)), "/dead-letters/deliver",
                 hidden(group=group, places=places), t("deliver_hint"))  # fmt: skip
    delete = Form(t("delete_all"), "/dead-letters/delete", hidden(group=group),
                  t("delete_dead_hint"), danger=True)  # fmt: skip
    return [again, delete] if found else []


@action("/dead-letters/deliver")
async def deliver(ask: Ask) -> Done:
    """Redeliver the dead letters that a page has shown to their consumer group."""
    group = ask.value("group")
    places = [text.rsplit(":", 2) for text in ask.value("places").split()]
    letters = []
    for broker, queue, offset in places:
        place = Place(DLQ_PREFIX + group, broker, int(queue), int(offset))
        letters.append(DeadLetter(await message_at(ask.session, place)))
    await ask.admin.redeliver(letters)
    return Done(ask.t("delivered", count=len(places)))


@action("/dead-letters/delete")
async def delete(ask: Ask) -> Done:
    """Delete all dead letters of a group."""
    topic = DLQ_PREFIX + ask.value("group")
    for cluster in sorted({b.cluster for b in (await ask.session.route(topic)).broker_datas}):
        await ask.admin.delete_topic(topic, cluster=cluster)
    return Done(ask.t("deleted", name=topic), "/dead-letters")


# --- export ---------------------------------------------------------------------------------------


async def export(ask: Ask) -> AsyncIterator[bytes]:
    """Yield each dead letter of the chosen group and time as a line of JSON."""
    topic = DLQ_PREFIX + ask.value("group")
    wanted = ReadRange(TOOLS_GROUP, None, time_of(ask, "begin"), time_of(ask, "end"))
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

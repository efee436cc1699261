"""Messages that consumers have failed to process too often, by consumer group."""

from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import suppress

import msgspec

from ledgermq.base.tasks import gather
from ledgermq.client.admin.dead_letters import DeadLetter
from ledgermq.client.admin.messages import place_of
from ledgermq.client.admin.replay import unreplayed_offsets
from ledgermq.client.admin.session import TopicMissingError
from ledgermq.client.admin.session_reads import ReadRange, read_messages, readable_queues
from ledgermq.client.admin.topics import topic_offsets
from ledgermq.client.errors import AdminError, ClientError
from ledgermq.dashboard.acting import require_group, require_topic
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

# By broker name and queue id, the offsets of the letters that are not redelivered.
_Waiting = Mapping[tuple[str, int], range]


@page("/dead-letters", every_s=3.0)
async def dead_letters(ask: Ask) -> Page:
    """Show the groups that have dead letters, or those of one group."""
    if group := ask.value("group"):
        return await _of_group(ask, group)
    t = ask.t
    topics = [name for name in await ask.session.topics() if name.startswith(DLQ_PREFIX)]
    found = [topic.removeprefix(DLQ_PREFIX) for topic in ask.matching(topics)]
    shown, pager = ask.page_of("/dead-letters", found)
    rows = await gather(*(_row(ask, name) for name in shown))
    columns = [Column(t("consumer_group")), Column(t("messages"), right=True),
               Column(t("not_redelivered"), right=True), Column(t("last_message"))]  # fmt: skip
    empty = Empty(t("no_dead_letters"), t("no_dead_letters_next"))
    table = Card(t("dead_letters"), [Table(columns, rows, _empty(ask, empty)), pager])
    return Page(t("dead_letters"), [ask.search(t("search_groups")), table], lead=t("dead_lead"))


async def _row(ask: Ask, group: str) -> list[object]:
    offsets = (await topic_offsets(ask.session, DLQ_PREFIX + group)).values()
    waiting = await _waiting(ask, group)
    return [
        Link(group, url("/dead-letters", group=group)),
        ask.total(sum(o.max_offset - o.min_offset for o in offsets)),
        _count(ask, waiting),
        moment(max((o.last_update_timestamp for o in offsets), default=0)),
    ]


async def _of_group(ask: Ask, group: str) -> Page:
    t, found, pager = ask.t, list[MessageExt](), Pager("")
    search = Search([Field("group", value=group, kind="hidden"), *times(ask)])
    above = Link(t("dead_letters"), "/dead-letters")
    try:
        time_range(ask)
    except AdminError as e:  # the search stays, so that the user can correct it
        problem = Card(t("dead_letters"), [Empty(e.problem, e.next_step)])
        return Page(group, [search, problem], above=above)
    with suppress(TopicMissingError):  # the first dead letter creates the topic
        found, pager = await page_by_time(ask, "/dead-letters", DLQ_PREFIX + group)
    waiting = await _waiting(ask, group)
    note = t("not_redelivered_count", count=_count(ask, waiting))
    export = Link(t("export"), url("/dead-letters/export", **ask.values))
    return Page(
        group,
        [search, Card(t("dead_letters"), [_table(ask, found, waiting), pager], note=note)],
        [export, *(_forms(ask, group, waiting) if ask.operates and found else [])],
        above=above,
    )


async def _waiting(ask: Ask, group: str) -> _Waiting | None:
    """Return what the brokers have recorded; None if that is unknown."""
    with suppress(ClientError):
        return await unreplayed_offsets(ask.session, group)
    return None


def _count(ask: Ask, waiting: _Waiting | None) -> int | str:
    return ask.t("state_unknown") if waiting is None else ask.total(sum(map(len, waiting.values())))


def _table(ask: Ask, found: Sequence[MessageExt], waiting: _Waiting | None) -> Table:
    t, rows = ask.t, []
    for m in found:
        letter, place = DeadLetter(m), url("/message", **place_of(m)._asdict())
        first = (waiting or {}).get((m.broker_name, m.queue_id), range(0)).start
        mark = [Badge(t("redelivered"), "good")] if m.queue_offset < first else []
        rows.append([[Link(moment(m.store_timestamp_ms), place), *mark], letter.topic, m.tag,
                     keys_text(m), excerpt(m.body), letter.error, letter.attempts])  # fmt: skip
    names = ("stored", "original_topic", "tag", "keys", "body", "last_error")
    columns = [*(Column(t(name)) for name in names), Column(t("attempts"), right=True)]
    return Table(columns, rows, _empty(ask, Empty(t("no_messages"), t("no_messages_next"))))


def _empty(ask: Ask, usual: Empty) -> Empty:
    return Empty(ask.t("state_unknown")) if ask.watch.missing() else usual


def _forms(ask: Ask, group: str, waiting: _Waiting | None) -> list[Form]:
    t = ask.t
    again = Form(t("deliver_all"), "/dead-letters/deliver", hidden(group=group),
                 t("deliver_all_hint"))  # fmt: skip
    delete = Form(t("delete_all"), "/dead-letters/delete", hidden(name=DLQ_PREFIX + group),
                  t("delete_dead_hint"), danger=True)  # fmt: skip
    return [again, delete] if waiting is None or any(waiting.values()) else [delete]


@action("/dead-letters/deliver")
async def deliver(ask: Ask) -> Done:
    """Redeliver the dead letters that are not redelivered yet."""
    group = ask.value("group")
    await require_group(ask, group)
    await require_topic(ask, DLQ_PREFIX + group)
    count = await ask.admin.replay_dead_letters(group)
    return Done(ask.t("delivered", count=f"{count:,}") if count else ask.t("delivered_before"))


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

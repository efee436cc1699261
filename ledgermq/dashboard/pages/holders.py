"""The table of those who hold the disk, on the page of consumers, and its ways of release."""

import shlex
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from ledgermq.client.admin import previews
from ledgermq.client.admin.groups import group_config, progress, put_group
from ledgermq.client.admin.holders import HolderKind, holders, kind_of
from ledgermq.client.admin.replay import unreplayed_offsets
from ledgermq.client.admin.session import in_turn
from ledgermq.client.errors import AdminError, ClientError
from ledgermq.dashboard.acting import (
    about_first_reader,
    counted,
    require_all_groups,
    require_group,
    require_topic,
)
from ledgermq.dashboard.formats import size
from ledgermq.dashboard.routes import (
    ROWS,
    Ask,
    DoAction,
    Done,
    Preview,
    ShowPreview,
    action,
    preview,
)
from ledgermq.dashboard.view import (
    Badge,
    Card,
    Column,
    Empty,
    Field,
    Form,
    Link,
    Notice,
    Table,
    hidden,
    url,
)
from ledgermq.remoting.bodies.health import Holder
from ledgermq.remoting.names import DLQ_PREFIX, HOLD_UNREAD, RETRY_PREFIX, TOOLS_GROUP

from . import consumer_actions, dead_letters, topic_actions


async def holders_card(ask: Ask) -> Card:
    """Return the largest holders whose group or topic contains what the user searches."""
    t = ask.t
    try:
        found = await holders(ask.session)
    except ClientError as e:  # the consumer groups stay on the page
        return Card(t("holders"), [Empty(t("state_unknown"), e.problem)])
    chosen = ask.matching(found.rows, lambda row: f"{row.group} {row.topic}")
    shown, more = ask.first_of(chosen, ROWS)
    notices = [Notice(t(f"holders_{gap}", name=name)) for name, gap in found.gaps.items()]
    if found.omitted:
        notices.append(Notice(t("holders_omitted", count=f"{found.omitted:,}"), "plain"))
    columns = [
        Column(t("holder")),
        Column(t("topic")),
        Column(t("messages"), right=True),
        Column(t("held_bytes"), right=True, hint=t("held_bytes_hint")),
        Column(t("headroom"), right=True, hint=t("headroom_hint")),
        Column("", right=True),
    ]
    empty = Empty(t("state_unknown") if notices else t("no_holders"))
    if found.rows:
        empty = Empty(t("nothing_found", text=ask.value("q")))
    table = Table(columns, [_row(ask, row) for row in shown], empty)
    return Card(t("holders"), [*notices, table, *more], note=t("holders_hint"))


def _row(ask: Ask, row: Holder) -> list[object]:
    t, kind = ask.t, kind_of(row)
    link = Link(row.group, url("/consumer", group=row.group))
    holder = link if row.group else Badge(t(f"holder_{kind}"), "warn")
    to = url("/topic", name=row.topic)
    if kind is HolderKind.DEAD_LETTERS:
        to = url("/dead-letters", group=row.topic.removeprefix(DLQ_PREFIX))
    headroom = {-1: None, 0: Badge(t("refused"), "bad")}.get(row.headroom, size(row.headroom))
    form = _form(ask, row) if ask.operates else ""
    return [holder, Link(row.topic, to), ask.total(row.messages), size(row.size), headroom, form]


def _ways_of(row: Holder) -> list[str]:
    """Return the ways that release a row; the first one is that of a refusal, or loses nothing."""
    match kind_of(row):
        case HolderKind.DEAD_LETTERS:
            return ["redeliver", "exempt_topic", "delete_letters"]
        case HolderKind.TRANSACTIONS:
            return ["skip"]
        case HolderKind.UNREAD_TOPIC:
            return ["mark_read", "exempt_topic"]
        case HolderKind.GROUP:
            ways = ["skip", "leave", "exempt_group", "delete_group", "exempt_topic"]
    if row.is_kept:
        ways = ["skip", "exempt_topic"]
    if row.topic.startswith(RETRY_PREFIX):
        ways = [way for way in ways if way not in {"leave", "exempt_topic"}]
    return sorted(ways, key=lambda way: _WAYS[way].command != row.command.partition(" ")[0])


def _form(ask: Ask, row: Holder) -> Form:
    t, kind = ask.t, kind_of(row)
    group = {
        HolderKind.DEAD_LETTERS: row.topic.removeprefix(DLQ_PREFIX),
        HolderKind.TRANSACTIONS: TOOLS_GROUP,
    }.get(kind, row.group)
    ways = {way: t(f"way_{way}") for way in _ways_of(row)}
    fields = [*hidden(group=group, topic=row.topic), Field("way", t("way"), "", "choice", ways)]
    explanation = t(f"release_{kind}", name=group, topic=row.topic)
    return Form(t("release"), "/holder/release", fields, explanation, danger=True)


# --- the ways -------------------------------------------------------------------------------------


@preview("/holder/release")
async def preview_release(ask: Ask) -> Preview:
    """Explain the chosen way, and count what it gives up."""
    way = _chosen(ask)
    found = await way.preview(_with_name(ask))
    hint = ask.t(way.hint, name=ask.value("group"), topic=ask.value("topic"))
    rest = await way.rest(ask) if way.rest else []
    return found._replace(texts=[hint, *found.texts, *rest])


@action("/holder/release")
async def release(ask: Ask) -> Done:
    """Carry out the chosen way, and stay on the page."""
    way = _chosen(ask)
    await require_all_groups(ask, [ask.value("topic")])
    return Done((await way.do(_with_name(ask))).text)


def _chosen(ask: Ask) -> _Way:
    if (name := ask.value("way")) not in _WAYS:
        raise AdminError(f"{name!r} is no way to release messages", "Load the page again")
    return _WAYS[name]


def _with_name(ask: Ask) -> Ask:
    """The actions of topics take their subject from the field `name`."""
    return replace(ask, values={**ask.values, "name": ask.value("topic")})


async def _preview_leaving(ask: Ask) -> Preview:
    group, topic = ask.value("group"), ask.value("topic")
    await require_group(ask, group)
    await require_topic(ask, topic)
    return await counted(ask, previews.of_leaving(ask.session, group, topic))


async def _leave(ask: Ask) -> Done:
    await ask.admin.leave_topic(ask.value("group"), ask.value("topic"))
    return Done(ask.t("group_changed", name=ask.value("group")))


async def _preview_group_exemption(ask: Ask) -> Preview:
    await require_group(ask, ask.value("group"))
    await require_topic(ask, ask.value("topic"))
    return await counted(ask, previews.of_release(ask.session, ask.value("group")))


async def _exempt_group(ask: Ask) -> Done:
    group = ask.value("group")

    async def put(_name: str, address: str) -> None:
        if known := await group_config(ask.session, address, group):
            await put_group(ask.session, address, known, {f"+{HOLD_UNREAD}": "false"})

    await in_turn(await ask.session.leaders(), put)
    return Done(ask.t("group_changed", name=group))


async def _preview_topic(ask: Ask, *, of_groups: bool) -> Preview:
    topic = ask.value("topic")
    await require_topic(ask, topic)
    return await counted(ask, previews.of_release(ask.session, topic=topic, of_groups=of_groups))


async def _exempt_topic(ask: Ask) -> Done:
    return await topic_actions.set_attribute(ask, HOLD_UNREAD, "false")


async def _mark_read(ask: Ask) -> Done:
    await ask.admin.mark_topic_read(ask.value("topic"))
    return Done(ask.t("topic_changed", name=ask.value("topic")))


async def _preview_redelivery(ask: Ask) -> Preview:
    await require_group(ask, ask.value("group"))
    await require_topic(ask, ask.value("topic"))
    waiting = sum(map(len, (await unreplayed_offsets(ask.session, ask.value("group"))).values()))
    return Preview([ask.t("not_redelivered_count", count=f"{waiting:,}")])


async def _rest_of_topic(ask: Ask) -> list[str]:
    return await about_first_reader(ask, "first_reader_stays")


async def _rest_of_pops(ask: Ask) -> list[str]:
    group, topic = ask.value("group"), ask.value("topic")
    queues = (await progress(ask.session, group)).offset_table
    if not any(at.kept for queue, at in queues.items() if queue.topic == topic):
        return []
    command = shlex.join(["mqadmin", "skipAccumulatedMessage", "-g", group, "-t", topic])
    return [ask.t("pops_stay", command=command)]


class _Way(NamedTuple):
    """A way of release; `hint` names its explanation, and `command` its subcommand of `mqadmin`.

    `rest` names what may still hold the same messages afterwards.
    """

    preview: ShowPreview
    do: DoAction
    hint: str
    command: str = ""
    rest: Callable[[Ask], Awaitable[list[str]]] | None = None


_WAYS = {
    "skip": _Way(
        consumer_actions.preview_reset, consumer_actions.reset, "skip_hint", rest=_rest_of_pops
    ),
    "leave": _Way(_preview_leaving, _leave, "leave_hint", "leaveTopic", rest=_rest_of_topic),
    "exempt_group": _Way(
        _preview_group_exemption,
        _exempt_group,
        "exempt_group_hint",
        "updateSubGroup",
        rest=_rest_of_topic,
    ),
    "delete_group": _Way(
        consumer_actions.preview_deletion,
        consumer_actions.delete,
        "delete_group_hint",
        "deleteSubGroup",
        rest=_rest_of_topic,
    ),
    "exempt_topic": _Way(
        partial(_preview_topic, of_groups=True), _exempt_topic, "exempt_topic_hint"
    ),
    "mark_read": _Way(partial(_preview_topic, of_groups=False), _mark_read, "mark_read_hint"),
    "redeliver": _Way(_preview_redelivery, dead_letters.deliver, "deliver_all_hint"),
    "delete_letters": _Way(
        topic_actions.preview_deletion, topic_actions.delete, "delete_dead_hint"
    ),
}

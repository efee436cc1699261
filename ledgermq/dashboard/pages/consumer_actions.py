"""What users may do with a consumer group: move it, change its settings, delete it."""

from contextlib import suppress

import msgspec
from msgspec.structs import replace

from ledgermq.base.clock import wall_ms
from ledgermq.client.admin import previews
from ledgermq.client.admin.connections import connected_consumers, is_orderly
from ledgermq.client.admin.groups import (
    group_config,
    group_settings,
    progress,
    put_group,
    reset_up_to,
)
from ledgermq.client.admin.session import in_turn
from ledgermq.client.errors import AdminError
from ledgermq.dashboard.acting import (
    about_first_reader,
    counted,
    require_all_groups,
    require_group,
    require_topic,
)
from ledgermq.dashboard.formats import in_zone, zone_name
from ledgermq.dashboard.routes import Ask, Done, Preview, action, preview
from ledgermq.dashboard.view import Field, Form, hidden
from ledgermq.remoting.bodies.group import SubscriptionGroupConfig
from ledgermq.remoting.bodies.stats import MessageQueue

from .messages import time_of

# The browser's clock may be ahead.
_SKEW_MS = 60_000
_NAMED_MEMBERS = 5


def topic_forms(ask: Ask, group: str, topic: str) -> list[Form]:
    """Return the buttons that move a group in a topic."""
    t, of = ask.t, hidden(group=group, topic=topic)
    midnight = f"{in_zone(wall_ms()):%Y-%m-%dT00:00}"
    at = Field("at", t("continue_at"), midnight, "datetime-local", hint=zone_name())
    return [
        Form(t("reset_offset"), "/consumer/reset", [*of, at], t("reset_hint", name=group)),
        Form(t("skip_backlog"), "/consumer/skip", of, t("skip_hint", name=group), danger=True),
    ]


def group_forms(ask: Ask, group: str, found: SubscriptionGroupConfig | None) -> list[Form]:
    """Return the buttons of a group."""
    t, of = ask.t, hidden(group=group)
    hint = t("delete_group_hint", name=group)
    forms = [Form(t("delete"), "/consumer/delete", of, hint, danger=True)]
    if found:
        enabled = {"true": t("may_consume"), "false": t("may_not_consume")}
        fields = [
            Field("retries", t("retries"), found.retry_max_times, "number", hint=t("retries_hint")),
            Field("enabled", t("state"), str(found.consume_enable).lower(), "choice", enabled),
        ]
        forms.insert(0, Form(t("change"), "/consumer/change", [*of, *fields], edits=True))
    return forms


def _reset_time(ask: Ask) -> int | None:
    """Return the form's time; None for the form that skips the backlog."""
    if "at" not in ask.values:
        return None
    if (at_ms := time_of(ask, "at")) is None or at_ms > wall_ms() + _SKEW_MS:
        raise AdminError(ask.t("no_past_time"), ask.t("no_past_time_next", zone=zone_name()))
    return at_ms


@preview("/consumer/reset", "/consumer/skip")
async def preview_reset(ask: Ask) -> Preview:
    """Count what the group would skip or repeat; a confirmation keeps the counted positions."""
    group, topic, at_ms = ask.value("group"), ask.value("topic"), _reset_time(ask)
    await require_group(ask, group)
    await require_topic(ask, topic)
    offsets, shown = await previews.reset_targets(ask.session, group, topic, at_ms), _counted(ask)
    # Otherwise the topic has been created again, or has lost queues.
    if shown and all(offset <= offsets.get(queue, -1) for queue, offset in shown.items()):
        offsets = shown
    effects = previews.of_move(ask.session, group, topic, offsets, repeats=at_ms is not None)
    rows = sorted((queue.broker_name, queue.queue_id, at) for queue, at in offsets.items())
    texts, losses, _ = await counted(ask, effects)
    also = await about_first_reader(ask, "first_reader_ends") if losses else []
    return Preview([*texts, *also], losses, msgspec.json.encode(rows).decode())


def _counted(ask: Ask) -> dict[MessageQueue, int]:
    """Return the offsets up to which the dialog has counted."""
    with suppress(msgspec.DecodeError):
        rows = msgspec.json.decode(ask.shown.basis, type=list[tuple[str, int, int]])
        topic = ask.value("topic")
        return {MessageQueue(topic=topic, broker_name=b, queue_id=n): at for b, n, at in rows}
    return {}


@action("/consumer/reset", "/consumer/skip")
async def reset(ask: Ask) -> Done:
    """Let a group continue at a time, or skip what it has not consumed."""
    group, topic, at_ms = ask.value("group"), ask.value("topic"), _reset_time(ask)
    await require_all_groups(ask, [topic])
    if not (offsets := _counted(ask)):
        raise AdminError(ask.t("not_counted"), ask.t("not_counted_next"))
    return Done(ask.t("moved", count=await reset_up_to(ask.session, group, topic, at_ms, offsets)))


@preview("/consumer/change")
async def preview_change(ask: Ask) -> Preview:
    """Name the members that count their retries themselves: all that pull or are ordered."""
    group = ask.value("group")
    if not ask.value("retries") or not (members := await connected_consumers(ask.session, group)):
        return Preview()
    ids = [client.client_id for client in members.connection_set]
    pops = members.consume_type == "CONSUME_POP"
    if not ids or (pops and not await is_orderly(ask.session, group, ids[0])):
        return Preview()
    names = ", ".join(ids[:_NAMED_MEMBERS]) + " …" * (len(ids) > _NAMED_MEMBERS)
    return Preview([ask.t("retries_ignored", names=names)])


async def _require_everywhere(ask: Ask, group: str) -> None:
    queues = (await progress(ask.session, group)).offset_table
    await require_all_groups(ask, {queue.topic for queue in queues})


@action("/consumer/change")
async def change(ask: Ask) -> Done:
    """Store the changed settings at every leader."""
    group, enabled = ask.value("group"), ask.value("enabled")
    await _require_everywhere(ask, group)
    await require_group(ask, group)
    settings = await group_settings(ask.session, group)

    async def put(_name: str, address: str) -> None:
        if known := await group_config(ask.session, address, group) or settings:
            new = replace(
                known,
                retry_max_times=ask.number("retries", known.retry_max_times),
                consume_enable=enabled != "false" if enabled else known.consume_enable,
            )
            await put_group(ask.session, address, new)

    await in_turn(await ask.session.leaders(), put)
    return Done(ask.t("group_changed", name=group))


@preview("/consumer/delete")
async def preview_deletion(ask: Ask) -> Preview:
    """Count the backlog and the members."""
    group = ask.value("group")
    if not (await progress(ask.session, group)).offset_table:  # they may outlast the settings
        await require_group(ask, group)
    return await counted(ask, previews.of_group_deletion(ask.session, group))


@action("/consumer/delete")
async def delete(ask: Ask) -> Done:
    """Delete a group with its offsets."""
    group = ask.value("group")
    await _require_everywhere(ask, group)
    await ask.admin.delete_group(group)
    return Done(ask.t("deleted", name=group), "/consumers")

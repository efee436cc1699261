"""What users may do with a consumer group: move it, change its settings, delete it."""

from datetime import datetime

from msgspec.structs import replace

from ledgermq.client.admin.groups import group_config, group_settings, put_group
from ledgermq.client.errors import AdminError
from ledgermq.dashboard.routes import Ask, Done, action
from ledgermq.dashboard.view import Field, Form, hidden

from .messages import time_of


def topic_forms(ask: Ask, group: str, topic: str) -> list[Form]:
    """Return the buttons that move a group in a topic."""
    t, of = ask.t, hidden(group=group, topic=topic)
    midnight = f"{datetime.now().astimezone():%Y-%m-%dT00:00}"
    at = Field("at", t("continue_at"), midnight, "datetime-local")
    return [
        Form(t("reset_offset"), "/consumer/reset", [*of, at], t("reset_hint")),
        Form(t("skip_backlog"), "/consumer/skip", of, t("skip_hint"), danger=True),
    ]


async def group_forms(ask: Ask, group: str) -> list[Form]:
    """Return the buttons of a group."""
    t, of = ask.t, hidden(group=group)
    forms = [Form(t("delete"), "/consumer/delete", of, t("delete_group_hint"), danger=True)]
    if found := await group_settings(ask.session, group):
        enabled = {"true": t("may_consume"), "false": t("may_not_consume")}
        fields = [
            Field("retries", t("retries"), found.retry_max_times, "number", hint=t("retries_hint")),
            Field("enabled", t("state"), str(found.consume_enable).lower(), "choice", enabled),
        ]
        forms.insert(0, Form(t("change"), "/consumer/change", [*of, *fields]))
    return forms


@action("/consumer/reset")
async def reset(ask: Ask) -> Done:
    """Let a group continue at a time."""
    at_ms = time_of(ask, "at")
    if at_ms is None:
        raise AdminError("there is no time to continue at", "Choose one")
    moved = await ask.admin.reset(ask.value("group"), ask.value("topic"), at_ms)
    return Done(ask.t("moved", count=len(moved)))


@action("/consumer/skip")
async def skip(ask: Ask) -> Done:
    """Let a group skip what it has not consumed."""
    moved = await ask.admin.reset(ask.value("group"), ask.value("topic"), "latest")
    return Done(ask.t("moved", count=len(moved)))


@action("/consumer/change")
async def change(ask: Ask) -> Done:
    """Store the group's settings at every leader."""
    group = ask.value("group")
    settings = await group_settings(ask.session, group)
    if settings is None:
        raise AdminError(f"no broker has the consumer group {group}", "It may have been deleted")
    enabled = ask.value("enabled")
    for address in (await ask.session.leaders()).values():
        known = await group_config(ask.session, address, group) or settings
        new = replace(
            known,
            retry_max_times=ask.number("retries", known.retry_max_times),
            consume_enable=enabled != "false" if enabled else known.consume_enable,
        )
        await put_group(ask.session, address, new)
    return Done(ask.t("group_changed", name=group))


@action("/consumer/delete")
async def delete(ask: Ask) -> Done:
    """Delete a group with its offsets."""
    group = ask.value("group")
    await ask.session.leaders()  # otherwise a group without a leader would keep it
    await ask.admin.delete_group(group)
    return Done(ask.t("deleted", name=group), "/consumers")

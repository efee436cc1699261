"""What all actions share: the preview in their dialogs, and the check that a change is whole."""

from collections.abc import Iterable

from ledgermq.client.admin.groups import group_names
from ledgermq.client.admin.previews import Effects, Kind, preview, unreachable
from ledgermq.client.errors import AdminError

from .routes import Ask


async def sentences(ask: Ask, effects: Effects) -> list[str]:
    """Return what a change would do, in the user's language."""
    found = [effect for effect in await preview(effects) if effect.kind is not Kind.UNREACHABLE]
    if not found and not ask.watch.missing():
        return [ask.t("effect_none")]
    return [
        ask.t(f"effect_{kind}", name=name, topic=topic, count=f"{number:,}")
        for kind, name, topic, number in found
    ]


async def require_all_groups(ask: Ask, topics: Iterable[str] = ()) -> None:
    """Refuse a change that a broker group would miss; name servers forget one that is down.

    Raises:
        AdminError: one cannot be reached.
    """
    if missing := sorted({*ask.watch.missing(), *await unreachable(ask.session, topics)}):
        raise AdminError(ask.t("unreachable", groups=", ".join(missing)), ask.t("unreachable_next"))


async def require_group(ask: Ask, group: str) -> None:
    """Raise AdminError unless a consumer group exists; brokers would create it."""
    if group not in await group_names(ask.session):
        await require_all_groups(ask)
        raise AdminError(ask.t("no_such_group", name=group), ask.t("no_such_group_next"))

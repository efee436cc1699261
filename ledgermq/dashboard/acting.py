"""What all actions share: the preview in their dialogs, and the check that a change is whole."""

from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from functools import partial

from ledgermq.client.admin.groups import group_names
from ledgermq.client.admin.holders import HolderKind, holders, kind_of
from ledgermq.client.admin.previews import Effects, Kind, preview, unreachable
from ledgermq.client.admin.topics import topic_config
from ledgermq.client.errors import AdminError, ClientError

from .routes import Ask, Preview

_HARMLESS = frozenset({Kind.REPEATS, Kind.RETRIES, Kind.MEMBERS, Kind.UNREACHABLE})
# A dialog scrolls, so it can name far more consumer groups than a terminal.
_MOST_EFFECTS = 2000


class GoneError(AdminError):
    """The consumer group or the topic of a page or a dialog does not exist."""


async def counted(ask: Ask, effects: Effects) -> Preview:
    """Return what a change would do, in the user's language."""
    texts, losses = [], Counter[str]()
    for kind, name, topic, number, is_bound in await preview(effects, _MOST_EFFECTS):
        count = ask.t("at_most", count=f"{number:,}") if is_bound else f"{number:,}"
        if kind is not Kind.UNREACHABLE:
            texts.append(ask.t(f"effect_{kind}", name=name, topic=topic, count=count))
        if kind not in _HARMLESS:
            losses[kind if kind is Kind.UNKNOWN else f"{kind} {name} {topic}"] += max(number, 1)
    return Preview(texts or ([] if ask.watch.missing() else [ask.t("effect_none")]), losses)


async def about_first_reader(ask: Ask, text: str) -> list[str]:
    """Return this text if the brokers say that the form's topic waits for its first reader."""
    with suppress(ClientError):
        for row in (await holders(ask.session, topic=ask.value("topic"))).rows:
            if kind_of(row) is HolderKind.UNREAD_TOPIC:
                return [ask.t(text, topic=row.topic, count=f"{row.messages:,}")]
    return []


async def require_all_groups(ask: Ask, topics: Iterable[str] = ()) -> None:
    """Refuse a change that a broker group would miss; name servers forget one that is down.

    Raises:
        AdminError: one cannot be reached, or refuses to tell its state.
    """
    if missing := sorted({*ask.watch.missing(), *await unreachable(ask.session, topics)}):
        if cause := ask.watch.refusal():
            raise AdminError(ask.t("keys_refused", cause=cause), ask.t("keys_refused_next"))
        raise AdminError(ask.t("unreachable", groups=", ".join(missing)), ask.t("unreachable_next"))


async def require_group(ask: Ask, group: str) -> None:
    """Raise GoneError unless a consumer group exists; brokers would create it."""
    if group not in await group_names(ask.session):
        await require_all_groups(ask)
        raise GoneError(ask.t("no_such_group", name=group), ask.t("no_such_group_next"))


async def require_topic(ask: Ask, topic: str) -> None:
    """Raise GoneError unless a broker has a topic."""
    if not await ask.session.at_leaders(partial(topic_config, topic=topic)):
        await require_all_groups(ask, [topic])
        raise GoneError(ask.t("topic_gone", name=topic), ask.t("topic_gone_next"))

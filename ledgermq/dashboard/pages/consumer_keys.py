"""The stuck keys of a consumer group, each with a button that skips its first message."""

from collections.abc import Iterator, Sequence
from urllib.parse import quote, unquote

from ledgermq.client.admin.stuck_keys import StuckKey
from ledgermq.dashboard.acting import require_group
from ledgermq.dashboard.formats import duration
from ledgermq.dashboard.routes import Ask, Done, action
from ledgermq.dashboard.view import Card, Column, Form, Link, Table, hidden, url


def stuck_key_cards(ask: Ask, group: str, keys: Sequence[StuckKey]) -> Iterator[Card]:
    """Yield a card with the keys, if there are any."""
    t = ask.t
    columns = [Column(t(name)) for name in ("stuck_key", "topic", "last_error")]
    columns += [
        Column(t(name), right=True) for name in ("deliveries_failed", "key_waiting", "message_age")
    ]
    if keys:
        table = Table([*columns, Column("")], [_row(ask, group, stuck) for stuck in keys])
        yield Card(t("stuck_keys"), [table], note=t("stuck_keys_hint"))


def _row(ask: Ask, group: str, stuck: StuckKey) -> list[object]:
    t, (topic, broker, queue_id) = ask.t, stuck.queue
    name = stuck.key or t("without_key")
    link = Link(
        name, url("/message", topic=topic, broker=broker, queue=queue_id, offset=stuck.offset)
    )
    # Quoted, because a form keeps neither line breaks nor the spaces around a value.
    fields = hidden(group=group, topic=topic, key=quote(stuck.key), offset=stuck.offset)
    skip = Form(
        t("skip_key"), "/consumer/skip-key", fields, t("skip_key_hint", name=name), danger=True
    )
    numbers = stuck.failures, stuck.waiting, duration(stuck.age * 1000)
    return [link, topic, stuck.error or None, *numbers, [skip] if ask.operates else []]


@action("/consumer/skip-key")
async def skip_key(ask: Ask) -> Done:
    """Dead-letter the message that the page has shown, unless its key has moved on."""
    group, topic, key = ask.value("group"), ask.value("topic"), unquote(ask.value("key"))
    await require_group(ask, group)
    message_id = await ask.admin.skip_key(group, topic, key, offset=ask.number("offset", 0))
    return Done(ask.t("key_skipped", name=message_id))

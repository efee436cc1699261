"""`ledgermq move switch`: migrates one topic so that the messages of each key stay in order."""

import asyncio
from collections import Counter
from collections.abc import Sequence

import click
import msgspec

from ledgermq.admin import output
from ledgermq.admin.command import CommonOptions, subcommand
from ledgermq.admin.options import TOPIC
from ledgermq.client.admin.session import Session
from ledgermq.client.errors import AdminError
from ledgermq.remoting.clock import mono_ms

from .cluster_state import brokers_of_side, unread
from .copy import put_topic
from .copying import read_only
from .drain import OLD_ROUTES_MS, ROUND_S
from .facts import PERM_WRITE, Broker
from .options import TIMEOUT
from .uncounted import LIGHT_QUEUES, POPS, uncounted, uncounted_error


@subcommand(
    "switch",
    help_text="Migrate a topic that `copy` has left read-only: producers leave the old queues, then"
    " consumers read them to the end, then producers may use the new ones. Sends fail meanwhile,"
    " for 35 s or longer, so stop the producers before.",
    examples="""
        ledgermq move switch -n "OLD:9876;NEW:9876" -t Orders
        ledgermq move switch -n "OLD:9876;NEW:9876" -t Orders --back   to Java again
    """,
    modifies=True,
)
@TOPIC
@click.option("--back", is_flag=True, help="From the brokers of ledgermq to those of Java.")
@TIMEOUT
async def switch(common: CommonOptions, topic: str, back: bool, timeout_s: int) -> None:
    """Make the old topic read-only, wait until it is consumed, then make the new one writable."""
    name = topic.strip()
    async with common.session(timeout_s * 1000) as session:
        old, new = [await _with_topic(session, name, own=own) for own in (back, not back)]
        for broker in old:
            _check_countable(broker, name)
        for broker in old:
            await put_topic(session, broker.address, read_only(broker.topics[name]))
        await _wait_until_read(common, session, name, old)
        for broker in new:
            known = broker.topics[name]
            opened = msgspec.structs.replace(known, perm=known.perm | PERM_WRITE)
            await put_topic(session, broker.address, opened)
    if common.as_json:
        output.show_json({"topic": name, "brokers": [broker.name for broker in new]})
    else:
        output.print_line(f"Producers may send to {name} at {', '.join(b.name for b in new)}.")


def _check_countable(broker: Broker, name: str) -> None:
    """Refuse to wait for consumers whose progress in the topic cannot be queried."""
    is_lite = broker.topics[name].attributes.get("message.type") == "LITE"
    relevant = (POPS, LIGHT_QUEUES) if is_lite else (POPS,)
    if kinds := [kind for kind in uncounted(broker) if kind in relevant]:
        raise uncounted_error(broker, kinds)


async def _with_topic(session: Session, name: str, *, own: bool) -> list[Broker]:
    """Return the brokers that have the topic: ledgermq's if `own`, else Java's."""
    brokers = await brokers_of_side(session, own=own)
    found = [broker for broker in brokers if name in broker.topics]
    if not found:
        raise AdminError(
            f"the topic {name} is not at {' or '.join(broker.name for broker in brokers)}",
            "Copy it: ledgermq move copy",
        )
    return found


async def _wait_until_read(
    common: CommonOptions, session: Session, name: str, brokers: Sequence[Broker]
) -> None:
    """Wait until producers have left the brokers, and consumers have finished the topic there."""
    start_ms, before = mono_ms(), ""
    while True:
        left = Counter[str]()
        for broker in brokers:
            left.update(await unread(session, broker.address, name))
        rows = [f"{count} by {group}" for group, count in sorted(left.items()) if count]
        now = f"Not read yet: {', '.join(rows) or 'nothing'}"
        if now != before and not common.as_json:
            output.print_line(now)
        if not rows and mono_ms() - start_ms >= OLD_ROUTES_MS:
            return
        before = now
        await asyncio.sleep(ROUND_S)

"""`ledgermq move drain`: routes producers away from a broker, and reports when it may stop."""

from collections.abc import Collection

import click

from ledgermq.admin import output
from ledgermq.admin.cluster import dead_letters
from ledgermq.admin.cluster.cluster_state import (
    all_brokers,
    closed_brokers,
    leading_brokers,
    remaining,
)
from ledgermq.admin.cluster.facts import find, is_marked_ordered
from ledgermq.admin.cluster.placement import open_queues
from ledgermq.admin.cluster.remaining import Remaining, topics_without_other_broker
from ledgermq.admin.cluster.uncounted import uncounted, uncounted_error
from ledgermq.admin.command import CommonOptions, subcommand
from ledgermq.admin.options import BROKER_NAME, TIMEOUT
from ledgermq.client.admin.failover import despite_failover
from ledgermq.client.admin.name_servers import set_writable
from ledgermq.client.admin.session import Session
from ledgermq.client.errors import AdminError

from .draining import Draining
from .moving import release
from .options import ABANDON


@subcommand(
    "drain",
    help_text="Route producers away from a broker or a Java group, and show what it must deliver:"
    " unread messages, retries, delayed messages, open transactions.",
    examples="""
        ledgermq move drain -n "OLD:9876;NEW:9876" -b broker-a --watch   ends when it may stop
        ledgermq move drain -n "OLD:9876;NEW:9876" -b broker-a --undo
    """,
    modifies=True,
)
@BROKER_NAME
@click.option("--watch", is_flag=True, help="Wait until it may stop; copy its dead letters.")
@click.option("--undo", is_flag=True, help="Let producers use the broker again.")
@click.option("--anyway", is_flag=True, help="Also if a topic has no other writable broker.")
@ABANDON
@TIMEOUT
async def drain(
    common: CommonOptions,
    broker_name: str,
    abandon: Collection[str],
    *,
    watch: bool,
    undo: bool,
    anyway: bool,
    timeout_ms: int,
) -> None:
    """Remove the broker's write permission; once it is empty, let no other broker wait for it."""
    name = broker_name.strip()
    async with common.session(timeout_ms) as session:
        if undo:
            await set_writable(session, name, writable=True)
            common.progress(f"Producers may use {name} again.")
            return
        await _check(session, name, watch=watch, anyway=anyway)

        async def look() -> Remaining:
            await set_writable(session, name, writable=False)
            found = await remaining(session, find(await leading_brokers(session), name))
            return found.without_topics(found.without_reader)  # as at a Java broker

        draining, left = Draining(common, session, name, abandon), []
        if watch:
            await draining.until_empty(look)
            await despite_failover(lambda: _carry_dead_letters(common, session, name))
            await despite_failover(lambda: release(session, name))
        else:
            left = (await draining.show(await look())).lines()
    if common.as_json:
        output.show_json({"broker": name, "left": left, "mayStop": watch})
    elif watch:
        output.print_line(
            f"{name} may stop now. Its consumed messages, and messages that no consumer group"
            " reads, are not copied."
        )
    else:
        output.print_line("Producers leave it within 35 s. To wait until it may stop: --watch")


async def _carry_dead_letters(common: CommonOptions, session: Session, name: str) -> None:
    """Copy those that are not replayed to an open broker, if possible one of the other side."""
    brokers = await leading_brokers(session)
    mine = find(brokers, name)
    if not (letters := await dead_letters.not_carried(session, mine)):
        return
    closed = await closed_brokers(session)
    heirs = [broker for broker in brokers if broker is not mine and broker.name not in closed]
    if not heirs:
        count = sum(map(len, letters.values()))
        output.warn(f"{count} dead letters are not copied: no other broker accepts messages")
        return
    heir = min(heirs, key=lambda one: (one.is_own == mine.is_own, one.cluster != mine.cluster))
    count = await dead_letters.carry(session, mine, heir)
    common.progress(f"{count} dead letters are copied to {heir.name}.")


async def _check(session: Session, name: str, *, watch: bool, anyway: bool) -> None:
    """Refuse to wait for messages that cannot be counted, or to drain a topic's only broker."""
    brokers = await all_brokers(session)
    mine = find(brokers, name)
    if watch and (kinds := uncounted(mine)):
        raise uncounted_error(mine, kinds)
    tables = [broker.topics for broker in brokers if broker is not mine]
    alone = topics_without_other_broker(mine.topics, tables)
    if alone and not anyway:
        raise AdminError(
            f"no other broker accepts messages of {', '.join(alone)}; nothing was changed",
            "Copy the topics: ledgermq move copy; ordered ones then with ledgermq move switch. Or"
            " let their producers fail: --anyway",
        )
    if ordered := [n for n, t in mine.topics.items() if open_queues(t) and is_marked_ordered(t)]:
        output.warn(
            f"keys of {', '.join(ordered)} move to other queues, and may lose their order. These"
            " commands keep it: ledgermq move switch, mqadmin retireGroup"
        )

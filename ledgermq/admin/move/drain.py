"""`ledgermq move drain`: routes producers away from a broker, and reports when it may stop."""

import asyncio

import click

from ledgermq.admin import output
from ledgermq.admin.command import CommonOptions, subcommand
from ledgermq.admin.options import BROKER_NAME
from ledgermq.client.admin.session import Session
from ledgermq.client.errors import AdminError
from ledgermq.remoting.clock import mono_ms
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.headers.namesrv import BrokerNameRequest

from .cluster_state import leading_brokers, remaining, with_config, with_details
from .facts import Broker
from .options import TIMEOUT
from .remaining import Remaining, topics_without_other_broker
from .uncounted import uncounted, uncounted_error

# Producers refresh their routes every 30 s, and use the cached route until then.
OLD_ROUTES_MS = 35_000
ROUND_S = 5.0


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
@click.option("--watch", is_flag=True, help="Wait until the broker may stop.")
@click.option("--undo", is_flag=True, help="Let producers use the broker again.")
@click.option("--anyway", is_flag=True, help="Also if a topic has no other writable broker.")
@TIMEOUT
async def drain(
    common: CommonOptions, broker_name: str, watch: bool, undo: bool, anyway: bool, timeout_s: int
) -> None:
    """Remove the broker's write permission in every round: a restarted name server restores it."""
    name = broker_name.strip()
    header = BrokerNameRequest(broker_name=name)
    async with common.session(timeout_s * 1000) as session:
        if undo:
            await session.update_name_servers(RequestCode.ADD_WRITE_PERM_OF_BROKER, header)
            _print(common, f"Producers may use {name} again.")
            return
        await _check(session, name, watch=watch, anyway=anyway)
        start_ms, before = mono_ms(), None
        while True:
            try:
                await session.update_name_servers(RequestCode.WIPE_WRITE_PERM_OF_BROKER, header)
                left = await remaining(session, await _find(session, name))
            except AdminError as e:  # an election, or a name server that is restarted
                if not watch:
                    raise
                output.warn(f"{e.problem}; retrying")
                left = None
            if left is not None and (before is None or left.lines() != before.lines()):
                _print(common, *(left.lines() or [f"Nothing is left at {name}."]))
            is_old = mono_ms() - start_ms >= OLD_ROUTES_MS
            if not watch or (is_old and _is_quiet(before, left)):
                break
            before = left
            await asyncio.sleep(ROUND_S)
    if common.as_json:
        output.show_json({"broker": name, "left": left.lines() if left else [], "mayStop": watch})
    elif watch:
        output.print_line(
            f"{name} may stop now. Its dead letters and consumed messages are not copied."
        )
    else:
        output.print_line("Producers leave it within 35 s. To wait until it may stop: --watch")


def _is_quiet(before: Remaining | None, now: Remaining | None) -> bool:
    """Whether no message is left, and none has arrived since the last round."""
    if before is None or now is None:
        return False
    return before.is_empty and now.is_empty and before.stored == now.stored


async def _find(session: Session, name: str) -> Broker:
    """Return the current leader or master with this broker name."""
    brokers = {broker.name: broker for broker in await leading_brokers(session)}
    if name not in brokers:
        raise AdminError(
            f"the name server {session.name_server} has no broker {name}",
            f"Its brokers: {', '.join(brokers)}",
        )
    return brokers[name]


async def _check(session: Session, name: str, *, watch: bool, anyway: bool) -> None:
    """Refuse to wait for messages that cannot be counted, or to drain a topic's only broker."""
    mine = await with_config(session, await _find(session, name))
    if watch and (kinds := uncounted(mine)):
        raise uncounted_error(mine, kinds)
    if anyway:
        return
    mine = await with_details(session, mine)
    others = [b for b in await leading_brokers(session) if b.name != name]
    tables = [(await with_details(session, broker)).topics for broker in others]
    alone = topics_without_other_broker(mine.topics, tables)
    if alone:
        raise AdminError(
            f"no other broker accepts messages of {', '.join(alone)}; nothing was changed",
            "Copy the topics: ledgermq move copy; ordered ones then with ledgermq move switch. Or"
            " let their producers fail: --anyway",
        )


def _print(common: CommonOptions, *lines: str) -> None:
    if not common.as_json:
        output.print_line(*lines)

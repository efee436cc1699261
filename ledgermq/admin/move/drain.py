"""`ledgermq move drain`: lets producers leave a broker, and says when it may stop."""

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

from .facts import Broker
from .options import TIMEOUT
from .questions import ask_broker, leading_brokers, remaining, with_config
from .remaining import Remaining, homeless
from .uncounted import refusal, uncounted

# Producers ask for the route every 30 s; until then they use the one that they have.
OLD_ROUTES_MS = 35_000
ROUND_S = 5.0


@subcommand(
    "drain",
    help_text="Let producers leave a broker, or a Java group, and show what it must still deliver:"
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
@click.option("--anyway", is_flag=True, help="Also if no other broker takes some of its topics.")
@TIMEOUT
async def drain(
    common: CommonOptions, broker_name: str, watch: bool, undo: bool, anyway: bool, timeout_s: int
) -> None:
    """Tell every name server (205, 327) in each round: one that was restarted has forgotten it."""
    name = broker_name.strip()
    header = BrokerNameRequest(broker_name=name)
    async with common.session(timeout_s * 1000) as session:
        if undo:
            await session.update_name_servers(RequestCode.ADD_WRITE_PERM_OF_BROKER, header)
            _tell(common, f"Producers may use {name} again.")
            return
        await _check(session, name, watch=watch, anyway=anyway)
        begin_ms, before = mono_ms(), None
        while True:
            try:
                await session.update_name_servers(RequestCode.WIPE_WRITE_PERM_OF_BROKER, header)
                left = await remaining(session, await _find(session, name))
            except AdminError as e:  # an election, or a name server that is restarted
                if not watch:
                    raise
                output.warn(f"{e.problem}; looking again")
                left = None
            if left is not None and (before is None or left.lines() != before.lines()):
                _tell(common, *(left.lines() or [f"Nothing is left at {name}."]))
            is_old = mono_ms() - begin_ms >= OLD_ROUTES_MS
            if not watch or (is_old and _is_quiet(before, left)):
                break
            before = left
            await asyncio.sleep(ROUND_S)
    if common.as_json:
        output.show_json({"broker": name, "left": left.lines() if left else [], "mayStop": watch})
    elif watch:
        output.print_line(f"{name} may stop now. With it go dead letters and messages read before.")
    else:
        output.print_line("Producers leave it within 35 s. To wait until it may stop: --watch")


def _is_quiet(before: Remaining | None, now: Remaining | None) -> bool:
    """Whether nothing is left, and nothing has come since the last round."""
    if before is None or now is None:
        return False
    return before.is_empty and now.is_empty and before.stored == now.stored


async def _find(session: Session, name: str) -> Broker:
    """The broker that leads now."""
    brokers = {broker.name: broker for broker in await leading_brokers(session)}
    if name not in brokers:
        raise AdminError(
            f"the name server {session.name_server} has no broker {name}",
            f"Its brokers: {', '.join(brokers)}",
        )
    return brokers[name]


async def _check(session: Session, name: str, *, watch: bool, anyway: bool) -> None:
    """Refuse to wait for messages that no request shows, or to drain the only broker of a topic."""
    mine = await with_config(session, await _find(session, name))
    if watch and (kinds := uncounted(mine)):
        raise refusal(mine, kinds)
    if anyway:
        return
    mine = await ask_broker(session, mine)
    others = [b for b in await leading_brokers(session) if b.name != name]
    tables = [(await ask_broker(session, broker)).topics for broker in others]
    alone = homeless(mine.topics, tables)
    if alone:
        raise AdminError(
            f"no other broker takes messages of {', '.join(alone)}; nothing was changed",
            "Copy the topics: ledgermq move copy; ordered ones then with ledgermq move switch. Or"
            " let their producers fail: --anyway",
        )


def _tell(common: CommonOptions, *lines: str) -> None:
    if not common.as_json:
        output.print_line(*lines)

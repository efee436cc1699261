"""Wrong versions of the rules of `Node`. The simulation and the chaos job must notice each."""

from collections.abc import Callable
from typing import Any

from ledgermq.dledger import Node
from ledgermq.dledger.embedded.forwarding import Forwarder
from ledgermq.dledger.embedded.proposals import Batch, Inbox, Outbox

_take, _on_tick, _send_soon = Inbox.take, Outbox.on_tick, Forwarder.send_soon


async def _no_sync(_node: Node, **_: Any) -> None:
    return


def _take_repetitions(inbox: Inbox, batch: Batch, term: int) -> Any:
    inbox._highest[batch.origin] = batch.after
    return _take(inbox, batch, term)


def _repeat_unasked(outbox: Outbox[Any], now_ms: int) -> Any:
    overdue = _on_tick(outbox, now_ms)
    if outbox._must_probe:
        outbox._start_again()
    return overdue


def _send_to_any_new_leader(calls: Forwarder) -> None:
    core = calls._server.core
    if core.leader is not None and core.term > calls.outbox.term:
        calls.outbox.on_term(core.term)
    _send_soon(calls)


# For each wrong method: its class, its name, and itself.
PLANTED: dict[str, list[tuple[type, str, Callable[..., Any]]]] = {
    "stale-reads": [(Node, "sync", _no_sync)],
    "blind-retries": [(Inbox, "take", _take_repetitions), (Outbox, "on_tick", _repeat_unasked)],
    "early-retries": [(Forwarder, "send_soon", _send_to_any_new_leader)],
}

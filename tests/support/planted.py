"""Wrong versions of the rules of `Node`. The simulation and the chaos job must notice each."""

from collections.abc import Callable
from typing import Any

from ledgermq.dledger import Node
from ledgermq.dledger.embedded.forwarding import Forwarder
from ledgermq.dledger.embedded.proposals import Batch, Inbox

_take, _send_soon = Inbox.take, Forwarder.send_soon


async def _no_sync(_node: Node, **_: Any) -> None:
    return


def _take_repetitions(inbox: Inbox, batch: Batch, term: int) -> Any:
    inbox._highest[batch.origin] = batch.after
    return _take(inbox, batch, term)


def _send_to_any_new_leader(calls: Forwarder) -> None:
    core = calls._server.core
    if core.leader is not None and core.term > calls.outbox.term:
        calls.outbox.on_term(core.term)
    _send_soon(calls)


# The class, the name of its method, and the wrong method.
PLANTED: dict[str, tuple[type, str, Callable[..., Any]]] = {
    "stale-reads": (Node, "sync", _no_sync),
    "no-deduplication": (Inbox, "take", _take_repetitions),
    "early-retries": (Forwarder, "send_soon", _send_to_any_new_leader),
}

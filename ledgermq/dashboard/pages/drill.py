"""Buttons that kill, pause and start the nodes of a cluster on this machine."""

from ledgermq.client.errors import AdminError
from ledgermq.dashboard.routes import Ask, Done, action
from ledgermq.dashboard.view import Form, hidden

# What can be done to a node in each state.
_CHOICES = {
    "runs": ("kill", "pause"),
    "paused": ("resume", "kill"),
    "ended": ("start",),
}


def drill_buttons(ask: Ask, address: str) -> list[Form]:
    """Return the buttons of a node; none if it does not belong to a trial on this machine."""
    state = ask.drill.states().get(address) if ask.drill and ask.operates else None
    return [
        Form(ask.t(f"drill_{what}"), "/raft/drill", hidden(what=what, address=address),
             danger=what == "kill")
        for what in (_CHOICES[state] if state else ())
    ]  # fmt: skip


@action("/raft/drill")
async def drill(ask: Ask) -> Done:
    """Do it."""
    what, address = ask.value("what"), ask.value("address")
    state = ask.drill.states().get(address, "") if ask.drill else ""
    if not ask.drill or address not in ask.watch.brokers or what not in _CHOICES.get(state, ()):
        raise AdminError(f"{address} cannot be changed like this now", "Look at its state")
    await ask.drill.do(what, address)
    return Done(ask.t(f"drill_{what}_done", node=ask.watch.brokers[address].node))

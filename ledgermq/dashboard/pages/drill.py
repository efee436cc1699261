"""Buttons that break and repair a cluster on this machine, and the counts of its load."""

from ledgermq.client.errors import AdminError
from ledgermq.dashboard.drill import SLOW_MS, DrillState
from ledgermq.dashboard.routes import Ask, Done, action
from ledgermq.dashboard.view import Figure, Form, Toolbar, hidden

# What can be done to a process in each state. A button keeps the place of the one that it undoes.
_OF_PROCESS = {
    "runs": ("kill", "pause"),
    "paused": ("kill", "resume"),
    "ended": ("start",),
}
_OF_LOAD = {"runs": ("stop_load",), "checks": (), "ended": ("load",)}
_OF_NETWORK = ("isolate", "cut", "slow")


def _choices(state: DrillState, address: str, other: str) -> tuple[str, ...]:
    """Return what can be done to the cluster, to a node, or to its link to another one."""
    if not address:
        return "heal", *_OF_LOAD[state.load.state if state.load else "ended"]
    node, peer = state.nodes.get(address), state.nodes.get(other)
    if node is None:
        return ()
    if not other:
        has_links = node.node and node.state != "ended"
        return *_OF_PROCESS[node.state], *(("isolate", "slow") if has_links else ())
    is_link = peer and peer != node and peer.group == node.group and node.node
    return ("cut", "slow") if is_link else ()


def drill_buttons(
    ask: Ask, address: str = "", other: str = "", *, network: bool = True
) -> list[Form]:
    """Return the buttons of `_choices`; none unless this is a trial on this machine."""
    state = ask.watch.drill_state
    return [
        Form(ask.t(f"drill_{what}"), "/raft/drill", hidden(what=what, address=address, other=other),
             danger=what == "kill")
        for what in (_choices(state, address, other) if state and ask.operates else ())
        if network or what not in _OF_NETWORK
    ]  # fmt: skip


def drill_toolbar(ask: Ask) -> list[Toolbar]:
    """Return the buttons for the whole cluster, with the counts of the load."""
    t, state = ask.t, ask.watch.drill_state
    if state is None:
        return []
    load = state.load
    if load is None:
        return [Toolbar(drill_buttons(ask), [], t("load_hint"))] if ask.operates else []
    counts = [
        Figure(t("load_acknowledged"), load.acknowledged),
        Figure(t("load_received"), load.received),
        Figure(t("load_repeated"), load.repeated),
        Figure(t("load_lost"), load.lost, tone="bad" if load.lost else "good"),
    ]
    return [Toolbar(drill_buttons(ask), counts, load.problem or t(f"load_state_{load.state}"))]


@action("/raft/drill")
async def drill(ask: Ask) -> Done:
    """Do it."""
    what, address, other = ask.value("what"), ask.value("address"), ask.value("other")
    state = await ask.watch.look_at_drill()
    if not ask.drill or not state or what not in _choices(state, address, other):
        raise AdminError(
            f"{address or 'the cluster'} cannot be changed like this now", "Look at its state"
        )
    await ask.drill.do(what, address, other)
    await ask.watch.look_at_drill()
    names = [state.nodes[end].node or end for end in (address, other) if end]
    return Done(ask.t(f"drill_{what}_done", node=" \N{EN DASH} ".join(names), ms=SLOW_MS))

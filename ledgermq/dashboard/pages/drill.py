"""Buttons that break and repair a cluster on this machine, and the counts of its load."""

from ledgermq.base.errors import LedgerMQError
from ledgermq.client.errors import AdminError
from ledgermq.dashboard.drill import SLOW_MS, DrillState, LoadState
from ledgermq.dashboard.routes import Ask, Done, action
from ledgermq.dashboard.view import Figure, Form, Tone, Toolbar, hidden

# What can be done to a process in each state. A button keeps the place of the one that it undoes.
_OF_PROCESS = {
    "runs": ("kill", "pause"),
    "paused": ("kill", "resume"),
    "ended": ("start",),
}
_OF_LOAD = {"runs": ("stop_load",), "checks": ("stop_load",), "ended": ("load",)}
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
    verdict, tone = _verdict(ask, load)
    counts = [
        Figure(t("load_acknowledged"), load.acknowledged),
        Figure(t("load_received"), load.received),
        Figure(t("load_repeated"), load.repeated),
        Figure(
            t("load_lost"),
            load.lost,
            tone="bad" if load.lost else "good" if tone == "good" else "plain",
        ),
    ]
    return [Toolbar(drill_buttons(ask), counts, verdict, tone, load.problem)]


def _verdict(ask: Ask, load: LoadState) -> tuple[str, Tone]:
    """Return one short sentence about the load; after its end, that of `ledgermq load`."""
    t, awaited = ask.t, load.acknowledged - load.received - load.lost
    if load.lost:
        return t("load_has_lost", count=f"{load.lost:,}"), "bad"
    if load.state == "runs" and load.problem:
        return t("load_fails"), "warn"
    if load.state != "ended":
        return t(f"load_state_{load.state}"), "plain"
    if awaited or not load.acknowledged:
        return t("load_not_checked", count=f"{awaited:,}") if awaited else t("load_empty"), "warn"
    if load.untested:
        return t("load_untested", groups=", ".join(load.untested)), "warn"
    return t("load_nothing_lost"), "good"


def repair_buttons(ask: Ask, group: str) -> list[Form]:
    """Return the buttons that end the faults of a local broker group."""
    state = ask.watch.drill_state
    if state is None or not ask.operates:
        return []
    if state.lacks_links(group):
        text = ask.t(f"repair_toxiproxy_{state.toxiproxy}")
        return [Form(text, "/raft/drill", hidden(what="repair_toxiproxy"))]
    nodes = state.members(group)
    found = [
        Form(
            ask.t("repair_by_start", node=node.node),
            "/raft/drill",
            hidden(what="start", address=address),
        )
        for address, node in nodes.items()
        if node.state == "ended" and not node.is_restarting
    ]
    is_paused = any(node.state == "paused" for node in nodes.values())
    if is_paused or any(pair & nodes.keys() for pair in (*state.cuts, *state.delays_ms)):
        fields = hidden(what="heal", address=next(iter(nodes)))
        found.append(Form(ask.t("repair_by_heal"), "/raft/drill", fields))
    return found


def _is_possible(state: DrillState, what: str, address: str, other: str) -> bool:
    if what == "repair_toxiproxy":
        return state.is_toxiproxy_away
    return what in _choices(state, address, other) or (what == "heal" and address in state.nodes)


def _check_network(ask: Ask, state: DrillState, group: str) -> None:
    """Name the usual obstacles of a network fault in the user's language."""
    if state.lacks_links(group):
        raise AdminError(ask.t(f"toxiproxy_{state.toxiproxy}"), ask.t("drill_refused_next"))
    members = state.members(group).values()
    away = [
        *(f"{group} {one.node}" for one in members if one.state != "runs"),
        *(["toxiproxy"] if state.is_toxiproxy_away else []),
        *([] if state.has_name_server else ["namesrv"]),
    ]
    if away and not all(one.is_proxied for one in members):
        raise AdminError(
            ask.t("drill_needs_all"), ask.t("drill_needs_all_next", nodes=", ".join(away))
        )


@action("/raft/drill")
async def drill(ask: Ask) -> Done:
    """Do it."""
    what, address, other = ask.value("what"), ask.value("address"), ask.value("other")
    state = await ask.watch.look_at_drill()
    if not ask.drill or not state or not _is_possible(state, what, address, other):
        raise AdminError(ask.t("drill_refused"), ask.t("drill_refused_next"))
    if what in _OF_NETWORK:
        _check_network(ask, state, state.nodes[address].group)
    try:
        await ask.drill.do(what, address, other)
    except LedgerMQError as e:
        raise AdminError(ask.t("drill_failed"), str(e)) from e
    await ask.watch.look_at_drill()
    names = [state.nodes[end].node or end for end in (address, other) if end]
    return Done(ask.t(f"drill_{what}_done", node=" \N{EN DASH} ".join(names), ms=SLOW_MS))

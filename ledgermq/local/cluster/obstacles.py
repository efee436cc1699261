"""Says in words what hinders the nodes of a cluster, and which commands repair that."""

from collections.abc import Iterable

from .layout import TOXIPROXY
from .settings import Settings
from .state import NodeState, State
from .typed import next_command


def listed(words: Iterable[str]) -> str:
    """Return words as "a, b and c"."""
    *first, last = words
    return f"{', '.join(first)} and {last}" if first else last


def cuts_of(state: State, name: str) -> list[str]:
    """Return the brokers that one is cut off from; a cut counts for its more isolated side."""
    own = state.cut_from(name)
    is_isolated = any(len(state.cut_from(other)) <= len(own) for other in own)
    return own if is_isolated else []


def hindrances(state: State, group: str) -> list[str]:
    """Return clauses about the members of a group that are down, paused or cut off."""
    found = []
    for each in _needed_by(state, group):
        if not each.works:
            found.append(f"{each.name} is {'paused' if each.is_paused else 'down'}")
        elif others := cuts_of(state, each.name):
            found.append(f"{each.name} is cut off from {listed(others)}")
    return found


def repairs(settings: Settings, state: State, group: str) -> str:
    """Return the commands that end what hinders or slows a group; "" if nothing does."""
    nodes = _needed_by(state, group)
    names = {each.name for each in nodes}
    commands = []
    if any(each.is_paused for each in nodes) or any(
        pair & names for pair in (*state.cuts, *state.delays_ms)
    ):
        commands.append(next_command(settings, "heal"))
    if any(each.pid is None for each in nodes):
        commands.append(start_command(settings))
    return ", then ".join(commands)


def start_command(settings: Settings) -> str:
    """Return the command that starts the nodes that do not run."""
    deployment = () if settings.deployment == "dledger" else (settings.deployment,)
    return next_command(settings, "start", *deployment)


def no_response(members: Iterable[NodeState]) -> str:
    """Return a sentence about the brokers that work, but have not responded; "" without any."""
    if not (silent := [each.name for each in members if each.works and not each.status]):
        return ""
    return (
        f"There is no response from {listed(silent)}. Try again; if EXTRA_CONF has turned on TLS,"
        " set LEDGERMQ_TLS_FILE."
    )


def no_leader(settings: Settings, state: State, group: str) -> str:
    """Return why a group has no leader, and what repairs it."""
    members = state.members(group)
    if state.has_majority(group) and not any(each.status for each in members):
        return no_response(members)
    causes = hindrances(state, group)
    for each in members:
        causes += state.users_toxics.get(each.name, ())
        if each.works and each.status and each.status.waiting_for:
            causes.append(f"{each.name} waits for {each.status.waiting_for}")
    names = {each.name for each in members}
    if delays := [ms for pair, ms in state.delays_ms.items() if pair & names]:
        causes.append(f"links are delayed by up to {max(delays):,} ms")
    lacks = "leader" if state.has_majority(group) else "majority, and takes no messages"
    text = f"{group} has no {lacks}{': ' if causes else ''}{'; '.join(causes)}."
    if commands := repairs(settings, state, group):
        return f"{text}\nTo repair it: {commands}"
    return f"{text}\nIts logs may say why: {next_command(settings, 'logs')}"


def _needed_by(state: State, group: str) -> list[NodeState]:
    """Return the members of a group, and then toxiproxy if their links pass through it."""
    members = state.members(group)
    is_proxied = any(each.is_proxied for each in members)
    return [*members, state.nodes[TOXIPROXY]] if is_proxied else members

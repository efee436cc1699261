"""The picture of a Raft group: its nodes and links, the ends of its logs, and its events."""

import math
from collections.abc import Mapping, Sequence

from ledgermq.client.admin.status import BrokerStatus
from ledgermq.dashboard import links
from ledgermq.dashboard.formats import seconds, time_of_day
from ledgermq.dashboard.history import DOWN, LEADER, Broker
from ledgermq.dashboard.log_ends import shown_indexes, term_at
from ledgermq.dashboard.outages import Recovery
from ledgermq.dashboard.routes import Ask
from ledgermq.dashboard.story import KEPT_EVENTS, Event, Story
from ledgermq.dashboard.view import (
    Badge,
    DrawnLink,
    DrawnLog,
    DrawnNode,
    Entry,
    Picture,
    Sentence,
    Tone,
)

from .cluster import role_badge
from .drill import drill_buttons

# The room around the centre of a node, and the radii of the ellipse on which three nodes stand.
_MARGIN = 76, 56
_RADII = 196, 142
_TONES: Mapping[str, Tone] = {
    **dict.fromkeys(("elected", "elected_after", "leads_again", "healed"), "good"),
    **dict.fromkeys(("ended", "paused", DOWN, *links.PARTED), "bad"),
    **dict.fromkeys(("stepped_down", "no_leader", "dropped", "dropped_one", links.SLOW), "warn"),
}


def picture(ask: Ask, brokers: Sequence[Broker], story: Story) -> Picture:
    """Draw the nodes that have responded, and those that only their peers name."""
    known = {broker.node: broker for broker in brokers}
    places = _places(sorted({*known, *(end for ends in story.links for end in ends)}))
    logs = {node: known[node].info if node in known else BrokerStatus() for node in places}
    indexes = shown_indexes(list(logs.values()))
    return Picture(
        max(x for x, _ in places.values()) + _MARGIN[0],
        max(y for _, y in places.values()) + _MARGIN[1],
        [_node(ask, node, known.get(node), place) for node, place in places.items()],
        [_link(ask, ends, state, known, places) for ends, state in story.links.items()],
        indexes,
        [
            DrawnLog(node, _entries(log, indexes), node not in known or known[node].role == DOWN)
            for node, log in logs.items()
        ],
        _sentences(ask, story),
    )


def _places(nodes: Sequence[str]) -> dict[str, tuple[int, int]]:
    """Put the nodes on an ellipse, the first at the top."""
    scale = max(1, len(nodes) / 3.8)
    angles = [math.tau * number / len(nodes) for number in range(len(nodes))]
    xs = [-math.sin(angle) * _RADII[0] * scale for angle in angles]
    ys = [-math.cos(angle) * _RADII[1] * scale for angle in angles]
    return {
        node: (round(x - min(xs) + _MARGIN[0]), round(y - min(ys) + _MARGIN[1]))
        for node, x, y in zip(nodes, xs, ys, strict=True)
    }


def _node(ask: Ask, node: str, broker: Broker | None, place: tuple[int, int]) -> DrawnNode:
    if broker is None:
        return DrawnNode(node, *place, Badge(ask.t("role_down"), "bad"), 0, [])
    buttons = drill_buttons(ask, broker.address)
    return DrawnNode(node, *place, role_badge(ask, broker), broker.term, buttons)


def _link(
    ask: Ask,
    ends: links.Ends,
    state: str,
    known: Mapping[str, Broker],
    places: Mapping[str, tuple[int, int]],
) -> DrawnLink:
    addresses = [known[end].address for end in ends if end in known]
    # A node is known to be down a moment before the story has looked at its links.
    if state == links.ACTIVE and any(end in known and known[end].role == DOWN for end in ends):
        state = links.AWAY
    drill = ask.watch.drill_state
    delay_ms = drill.delays_ms.get(frozenset(addresses)) if drill else None
    label = ask.t(f"link_{state}") if state in links.PARTED else ""
    begin, end = sorted(ends, key=lambda node: node not in known or known[node].role != LEADER)
    return DrawnLink(
        " \N{EN DASH} ".join(ends),
        places[begin],
        places[end],
        state,
        label or (f"+{delay_ms:,} ms" if delay_ms else ""),
        drill_buttons(ask, *addresses) if len(addresses) == len(ends) else [],
    )


def _entries(log: BrokerStatus, indexes: Sequence[int | None]) -> list[Entry | None]:
    return [
        None
        if index is None or index > log.last_index
        else Entry(index, term_at(log, index), index <= log.commit_index)
        for index in indexes
    ]


def _sentences(ask: Ask, story: Story) -> list[Sentence]:
    """Return the last events, the newest first."""
    recoveries = (_recovered(ask, recovery) for recovery in story.outages.recoveries())
    events = sorted([*story.events, *recoveries], key=lambda e: e.at_ms)
    return [
        Sentence(time_of_day(at_ms), ask.t(f"event_{name}", **values), _TONES.get(name, "plain"))
        for at_ms, name, values in reversed(events[-KEPT_EVENTS:])
    ]


def _recovered(ask: Ask, recovery: Recovery) -> Event:
    outage = outage_length(ask, recovery)
    name = "leads_again" if not recovery.is_election else "elected_after" if outage else "elected"
    values = {"node": recovery.leader, "term": recovery.term, "outage": outage}
    return Event(recovery.at_ms, name, values)


def outage_length(ask: Ask, recovery: Recovery) -> str:
    """Return how long the outage has lasted, and what was measured; "" if that is unknown."""
    if recovery.length_ms is None:
        return ""
    name = "without_commit" if recovery.outage.has_load else "without_leader"
    return ask.t(name, time=seconds(recovery.length_ms))

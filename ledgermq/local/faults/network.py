"""Cuts and slows links with toxics. The toxics are in toxiproxy, so they outlast this program."""

import secrets
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from ledgermq.local.cluster import Cluster
from ledgermq.local.cluster.layout import TOXIPROXY, Node
from ledgermq.local.cluster.state import look
from ledgermq.local.cluster.typed import next_command
from ledgermq.local.errors import TrialError, WrongArgumentError
from ledgermq.local.toxiproxy.api import BOTH_WAYS, CUT, DELAY, OWN_PREFIX, Link, is_own
from ledgermq.tooling.processes import interrupts_held

from .fault import Fault

MAX_DELAY_MS = 60_000

# Two brokers of one group.
Pairs = Sequence[tuple[Node, Node]]


class Toxics(Fault):
    """Adds a toxic to links.

    Args:
        kind: "latency", "timeout", …; toxiproxy's README lists them with their attributes.
        streams: "upstream" is what the dialling end sends, "downstream" what it receives.
        attributes: those of the toxic.

    Attributes:
        were_in_effect: after `end`, whether that has removed them, and not `heal` before.
    """

    def __init__(
        self,
        links: Sequence[Link],
        kind: str,
        *,
        streams: Sequence[str] = ("downstream",),
        **attributes: int,
    ) -> None:
        super().__init__((), self._remove)
        self.were_in_effect = False
        self._added: list[tuple[Link, str]] = []
        # Each fault has its own names, so the end of one leaves the others in effect.
        name = f"{OWN_PREFIX}{kind}-{secrets.token_hex(4)}"
        try:
            with interrupts_held():
                for link, stream in ((link, stream) for link in links for stream in streams):
                    link.add_toxic(f"{name}-{stream}", kind, stream, attributes)
                    self._added.append((link, f"{name}-{stream}"))
        except BaseException:
            self.end()
            raise

    def update(self, **attributes: int) -> None:
        """Change the attributes; the connections stay open."""
        for link, name in self._added:
            link.update_toxic(name, attributes)

    def _remove(self) -> None:
        for link, name in self._added:
            if link.destroy_toxic(name):
                self.were_in_effect = True


def silent(links: Sequence[Link]) -> Toxics:
    """Drop all data in both directions; the connections stay open."""
    return Toxics(links, CUT, streams=BOTH_WAYS, timeout=0)


def delayed(links: Sequence[Link], ms: int, jitter: int = 0) -> Toxics:
    """Delay all data in both directions."""
    return Toxics(links, DELAY, streams=BOTH_WAYS, latency=ms, jitter=jitter)


def around(cluster: Cluster, nodes: Sequence[Node]) -> Pairs:
    """Return each of these brokers with each member of its group that is not among them.

    Raises:
        WrongArgumentError: a node has no links to brokers, or these are all of a group.
    """
    pairs = []
    for node in dict.fromkeys(nodes):
        _check_member(node)
        others = [other for other in cluster.members(node.group) if other not in nodes]
        if not others:
            raise WrongArgumentError(
                f"These are all brokers of {node.group}, so nothing would be cut. Name those of one"
                " side. To cut all links, cut off one broker after the other."
            )
        pairs += [(node, other) for other in others]
    return pairs


def pair_of(node: Node, other: Node) -> Pairs:
    """Return two brokers as the only pair.

    Raises:
        WrongArgumentError: they have no link.
    """
    _check_member(node)
    _check_member(other)
    if node == other or node.group != other.group:
        raise WrongArgumentError(
            f"{node.name} has no link to {other.name}. Name two brokers of one group."
        )
    return [(node, other)]


def _check_member(node: Node) -> None:
    if not node.peers:
        raise WrongArgumentError(
            f"{node.name} is no member of a broker group, and only the links between those can be"
            " cut or slowed. Kill or pause it instead."
        )


def uncut(cluster: Cluster, pairs: Pairs) -> Pairs:
    """Return the pairs that no partition separates yet."""
    cuts = look(cluster, ()).cuts
    return [(a, b) for a, b in pairs if frozenset((a.name, b.name)) not in cuts]


def cut(cluster: Cluster, pairs: Pairs) -> Fault:
    """Drop all data between these brokers."""
    return Fault(_first_names(pairs), silent(_links(cluster, pairs)).end)


def latency(cluster: Cluster, pairs: Pairs, ms: int) -> Fault:
    """Delay all data between these brokers; 0 ends their delay.

    The delay replaces an earlier one, which returns at the end of this fault.
    """
    links = _links(cluster, pairs)
    with interrupts_held():
        replaced = [
            (link, toxic)
            for link in links
            for toxic in _own_toxics(link.call("GET"))
            if toxic["type"] == DELAY and link.destroy_toxic(toxic["name"])
        ]
        toxics = delayed(links if ms else [], ms)

    def undo() -> None:
        toxics.end()
        for link, toxic in replaced if toxics.were_in_effect or not ms else ():
            link.add_toxic(toxic["name"], DELAY, toxic["stream"], toxic["attributes"])

    return Fault(_first_names(pairs), undo)


def remove_own_toxics(cluster: Cluster, group: str = "") -> None:
    """End the partitions and delays of a group, or all; the user's toxics stay."""
    api, members = cluster.api(), [node.name for node in cluster.members(group)]
    links = {link.name for link in cluster.between(members, members)} if group else cluster.links
    with interrupts_held():
        for name, proxy in (api.proxies() if api else {}).items():
            for toxic in _own_toxics(proxy) if name in links else ():
                cluster.links[name].destroy_toxic(toxic["name"])


def _own_toxics(proxy: Mapping[str, Any]) -> Iterable[Mapping[str, Any]]:
    return filter(is_own, proxy["toxics"])


def _links(cluster: Cluster, pairs: Pairs) -> list[Link]:
    links = [link for a, b in pairs for link in cluster.between([a.name], [b.name])]
    api = cluster.api()
    if api and (removed := {link.name for link in links} - api.proxies().keys()):
        raise TrialError(
            f"The proxy of the link {min(removed)} was removed from toxiproxy. To create all anew,"
            f" without toxics: {next_command(cluster.settings, 'restart', TOXIPROXY)}"
        )
    return links


def _first_names(pairs: Pairs) -> Iterable[str]:
    return dict.fromkeys(node.name for node, _ in pairs)

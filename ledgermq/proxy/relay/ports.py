"""Gives each broker group a port that never leads to another group.

Many requests do not name their broker group, and clients keep a route through a restart of the
relay. So the name servers store a *claim* "NUMBER:GROUP" for each port. Relays only add claims, so
the union of all name servers is the truth. A number that two groups have claimed is not used.
"""

import re
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from itertools import count
from typing import Final

from ledgermq.base.errors import LedgerMQError, PeerError
from ledgermq.base.tasks import gather
from ledgermq.remoting.bodies.route import KVTable
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.remoting.headers.namesrv import KVNamespaceRequest, PutKVConfigRequest
from ledgermq.remoting.names import RELAY_PORTS

# Between the ports of consecutive numbers; the relay also listens on each port - 2.
STEP: Final = 10
_CLAIM: Final = re.compile(r"([0-9]{1,4}):(.+)")

Claim = tuple[int, str]
# Sends a request to a name server, and returns its successful response.
Ask = Callable[[str, RemotingCommand], Awaitable[RemotingCommand]]


def numbers_of(claims: Collection[Claim]) -> dict[str, int]:
    """Return each broker group's lowest number that no other group has claimed."""
    claimants = Counter(number for number, _ in claims)
    return {group: n for n, group in sorted(claims, reverse=True) if claimants[n] == 1}


def new_claims(claims: Collection[Claim], groups: Iterable[str]) -> set[Claim]:
    """Return claims of the lowest unused numbers, for the broker groups that have none."""
    used = {number for number, _ in claims}
    unused = (number for number in count() if number not in used)
    return set(zip(unused, sorted(groups - numbers_of(claims).keys()), strict=False))


async def register(
    ask: Ask, servers: Sequence[str], groups: Collection[str], own: Mapping[str, int]
) -> tuple[dict[str, int], str]:
    """Claim the missing numbers; return all valid ones, and why a broker group may have none.

    Args:
        ask: sends the requests.
        servers: all name servers.
        groups: the broker groups that need a number.
        own: the numbers that this relay uses; name servers that have lost them get them again.
    """
    stored = await _read_all(ask, servers)
    claims = {(number, group) for group, number in own.items()}.union(*stored.values())
    problem = "a new port needs more than half of the name servers"
    wanted = claims | (new_claims(claims, groups) if 2 * len(stored) > len(servers) else set())
    for server, known in stored.items():
        try:
            for number, group in sorted(wanted - known):
                put = PutKVConfigRequest(namespace=RELAY_PORTS, key=f"{number}:{group}", value="1")
                await ask(server, request(RequestCode.PUT_KV_CONFIG, put.to_ext()))
        except LedgerMQError as e:
            problem = f"the name server {server} does not store it: {e}"
    # Another relay may have claimed the same number meanwhile.
    return numbers_of(claims.union(*(await _read_all(ask, list(stored))).values())), problem


async def _read_all(ask: Ask, servers: Sequence[str]) -> dict[str, set[Claim]]:
    found = await gather(*(_read(ask, server) for server in servers))
    return {s: claims for s, claims in zip(servers, found, strict=True) if claims is not None}


async def _read(ask: Ask, server: str) -> set[Claim] | None:
    header = KVNamespaceRequest(namespace=RELAY_PORTS)
    try:
        reply = await ask(server, request(RequestCode.GET_KVLIST_BY_NAMESPACE, header.to_ext()))
        keys = KVTable.decode(reply.body).table
    except LedgerMQError as e:
        is_empty = isinstance(e, PeerError) and e.code == ResponseCode.QUERY_NOT_FOUND
        return set() if is_empty else None
    return {(int(found[1]), found[2]) for key in keys if (found := _CLAIM.fullmatch(key))}

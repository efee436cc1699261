"""The findings of `mqadmin doctor` about the host names of name servers."""

import asyncio
from collections.abc import Iterator, Mapping
from contextlib import suppress

from ledgermq.base.errors import LedgerMQError
from ledgermq.base.net.look_up import servers_behind
from ledgermq.base.tasks import gather
from ledgermq.client.admin.name_servers import cluster_info_at
from ledgermq.client.admin.session import Session
from ledgermq.remoting.bodies.route import ClusterInfo

from .finding import Finding

_MAX_SERVERS = 16


async def infos_behind(session: Session, address: str) -> dict[str, ClusterInfo]:
    """Return the brokers of each name server that responds, if the host name has several."""
    found: dict[str, ClusterInfo] = {}

    async def ask(server: str) -> None:
        with suppress(LedgerMQError):
            found[server] = await cluster_info_at(session, server)

    with suppress(OSError, ValueError):
        async with asyncio.timeout(session.timeout_ms / 1000):
            servers = await servers_behind(address)
        if len(servers) > 1:
            await gather(*map(ask, servers[:_MAX_SERVERS]))
    return dict(sorted(found.items()))


def findings(address: str, brokers: Mapping[str, set[str]]) -> Iterator[Finding]:
    """Yield a finding if the name servers behind an address know different brokers."""
    everyone = set().union(*brokers.values())
    lacking = [
        f"{s} lacks {', '.join(sorted(everyone - b))}" for s, b in brokers.items() if b != everyone
    ]
    if lacking:
        yield Finding(
            f"{address} stands for several name servers, which know different brokers",
            "A broker registers at only one address of a host name, and a client may ask another."
            " It then finds no topic",
            "; ".join(lacking),
            "Set fetchNameSrvAddrByDnsLookup=true in the brokers' files and restart them one by"
            " one, or list each name server in namesrvAddr. If that key is set, see their logs",
        )


def slow_look_up(address: str, error: LedgerMQError) -> Finding:
    """Return the finding for a name server whose name was not resolved in time."""
    return Finding(
        f"DNS is too slow for the name server {address}",
        "A resolver responds late or not at all, so new connections time out",
        str(error),
        "Correct the resolvers in /etc/resolv.conf, or give the name server's IP address",
    )

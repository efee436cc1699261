"""Asks the other nodes of a broker's group, or its master and slaves, what they have committed."""

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress
from itertools import starmap
from typing import Final

from ledgermq.base.clock import mono_ms
from ledgermq.base.errors import LedgerMQError
from ledgermq.base.net.address_server import fetch
from ledgermq.base.net.addresses import join_address, split_address
from ledgermq.base.net.tls.contexts import client_tls
from ledgermq.base.tasks import gather
from ledgermq.broker.config.access import read_access
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.store_tools.completeness import Committed, refuse_uncompared
from ledgermq.client.admin.brokers import RUNTIME_INFO_TIMEOUT_MS, runtime_infos
from ledgermq.client.admin.name_servers import cluster_infos
from ledgermq.client.admin.session import Session
from ledgermq.client.admin.status import BrokerStatus
from ledgermq.client.sources import Sources

# A healthy follower under load gets the entries within this time.
_CATCH_UP_MS: Final = 5000
_PAUSE_S: Final = 0.05


async def committed_elsewhere(
    config: BrokerConfig, report: Callable[[str], None]
) -> list[Committed]:
    """Return what the reachable nodes have committed, and give this node time to get it.

    The requests have the keys and the TLS of the broker's own files.

    Raises:
        CallerError: no node has responded, although the others may not be stopped.
    """
    access = read_access(config)
    keys = access.own_keys or access.rules.any_account or config.init_authentication_user
    tls = client_tls(config.tls) or False
    session = Session(
        await _name_servers(config),
        RUNTIME_INFO_TIMEOUT_MS,
        keys or Sources().credentials(),
        tls=tls,
    )
    async with session:
        own, listed = await gather(_own_status(session, config), _listed(session, config))
        addresses = sorted((listed | {own.leader if own else ""}) - {"", config.address})
        others = []
        for address, status in (await runtime_infos(session, addresses)).items():
            if isinstance(status, LedgerMQError):
                report(f"not compared with {address}: {status}")
            elif bool(status.node) == config.in_group:
                others.append(_committed(address, status))
        leads = own is not None and own.role == "LEADER"
        if not (others or leads) and (len(config.dleger_peers) > 1 or config.is_slave):
            peers = [p for i, p in config.dleger_peers.items() if i != config.dleger_self_id]
            places = peers if config.in_group else filter(None, map(split_address, addresses))
            await _refuse_unless_stopped(places, is_running=own is not None)
            report("no other node can be reached, so this store may lack their newest messages")
        end, deadline_ms = max((one.end for one in others), default=-1), mono_ms() + _CATCH_UP_MS
        while own and _committed("", own).end < end and mono_ms() < deadline_ms:
            await asyncio.sleep(_PAUSE_S)
            own = await _own_status(session, config)
    return others


async def _refuse_unless_stopped(places: Iterable[tuple[str, int]], *, is_running: bool) -> None:
    """Knock at the ports of the other nodes.

    If this node is stopped too, a silent machine counts as a part of a stopped cluster.
    """

    async def knock(host: str, port: int) -> str:
        address = join_address(host, port)
        try:
            async with asyncio.timeout(RUNTIME_INFO_TIMEOUT_MS / 1000):
                _, writer = await asyncio.open_connection(host, port)
        except ConnectionRefusedError:
            return ""
        except OSError:
            return f"this running node is cut off from {address}" if is_running else ""
        writer.close()
        return f"the node at {address} runs, but has not reported its log"

    if reason := next(filter(None, await gather(*starmap(knock, places))), ""):
        refuse_uncompared(reason)


async def _name_servers(config: BrokerConfig) -> list[str]:
    with suppress(OSError, ValueError):
        if config.uses_address_server:
            return await fetch(config.address_server_url, RUNTIME_INFO_TIMEOUT_MS / 1000)
    return list(config.namesrv_addr)


async def _own_status(session: Session, config: BrokerConfig) -> BrokerStatus | None:
    """Return None if the node does not respond, or another one has its address."""
    [status] = (await runtime_infos(session, [config.address])).values()
    name = config.dleger_self_id if config.in_group else ""
    return status if isinstance(status, BrokerStatus) and status.node == name else None


async def _listed(session: Session, config: BrokerConfig) -> set[str]:
    """Return the addresses that the name servers have under the broker's name."""
    found: set[str] = set()
    with suppress(LedgerMQError):
        for info in (await cluster_infos(session))[0].values():
            group = info.broker_addr_table.get(config.broker_name)
            if group and group.cluster == config.broker_cluster_name:
                found.update(group.broker_addrs.values())
    return found


def _committed(address: str, status: BrokerStatus) -> Committed:
    if not status.node:
        return Committed(f"the broker at {address}", status.log_end)
    terms = (term for term, first in status.terms.items() if first <= status.commit_index)
    return Committed(f"{status.node} at {address}", status.commit_index, max(terms, default=None))

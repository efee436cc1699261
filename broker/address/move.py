"""A leader that stops waits until a command has moved the group address to another node.

The end of the new leader's `up` proves nothing: kube-proxy follows a Service later. So the node
connects to the address, as a client does.
"""

import asyncio
import logging
from contextlib import suppress

from ledgermq.base.errors import LedgerMQError
from ledgermq.base.net.addresses import without_brackets
from ledgermq.base.net.tls.contexts import ClientTls
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.config.own_address import has_ip
from ledgermq.remoting.bodies.route import NODE, KVTable
from ledgermq.remoting.client import RemotingClient
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import request
from ledgermq.remoting.connection import Sign

from .holder import CommandHolder
from .other_nodes import TIMEOUT_MS

log = logging.getLogger(__name__)

_PAUSE_S = 0.2
# Other machines may follow this much later: each kube-proxy writes its rules once a second.
_OTHER_MACHINES_S = 1.0


async def wait_for_move(
    config: BrokerConfig, holder: CommandHolder, tls: ClientTls | None, sign: Sign
) -> None:
    """Return when new connections reach another node; the caller limits the time."""
    log.info("forwarding requests until %s reaches another node", config.group_address)
    # A `down` before the new leader's `up` would leave a Service without an endpoint.
    holder.keep(is_kept=True)
    own_id = config.dleger_self_id
    while True:
        ip, node = await _ask(config.group_address, RemotingClient(tls=tls, sign=sign))
        if node not in {"", own_id}:
            break
        if ip and has_ip(ip):
            # This machine reaches only itself at a floating IP, until it has released it.
            holder.keep(is_kept=False)
        await asyncio.sleep(_PAUSE_S)
    holder.keep(is_kept=False)
    await asyncio.sleep(_OTHER_MACHINES_S)


async def _ask(address: str, client: RemotingClient) -> tuple[str, str]:
    """Return the IP and the node that a new connection reaches; "" for what is unknown."""
    ip = node = ""
    try:
        with suppress(LedgerMQError):
            ip = without_brackets((await client.connect(address)).remote.rpartition(":")[0])
            command = request(RequestCode.GET_BROKER_RUNTIME_INFO)
            reply = await client.request(address, command, TIMEOUT_MS)
            if reply.code == ResponseCode.SUCCESS:
                node = KVTable.decode(reply.body).table.get(NODE, "")
    finally:
        await client.close()
    return ip, node

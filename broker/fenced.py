"""What runs in place of a broker whose store is fenced: it refuses clients, and says why.

It opens no store. An exit would only make systemd or Kubernetes start it again, and would hide it
from `mqadmin doctor`.
"""

import asyncio

from ledgermq import __version__
from ledgermq.base.errors import PeerError
from ledgermq.base.net.tls.contexts import client_tls, server_tls
from ledgermq.base.replaced_stores import StoreAt
from ledgermq.base.tasks import gather, wait_up_to
from ledgermq.dledger.errors import FencedError
from ledgermq.remoting.bodies.route import FENCED, NO_VOTE, NODE, ROLE, KVTable
from ledgermq.remoting.client import RemotingClient
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand, response
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.registry import ProcessorRegistry
from ledgermq.remoting.server import RemotingServer

from .config.access import read_access
from .config.fields import BrokerConfig
from .store_check import check_store

# So that a restarted name server lists this node again.
_CHECK_S = 5.0
_REASON = "its group has replaced its store. See broker.log, or mqadmin doctor"


async def serve_fenced(config: BrokerConfig, fenced: FencedError, stopping: asyncio.Event) -> None:
    """Refuse all requests except that for the status, until `stopping` is set.

    Raises:
        CallerError: the port is in use.
    """
    listener = RemotingServer(
        _registry(config),
        host=config.host,
        tls=server_tls(config.tls),
        balancers=config.balancers,
        refusal=config.refusal,
    )
    await listener.start([config.listen_port])
    client = RemotingClient(sign=read_access(config).sign, tls=client_tls(config.tls))
    store = StoreAt(fenced.store_id)
    try:
        while not stopping.is_set():
            checks = (check_store(client, server, config, store) for server in config.namesrv_addr)
            await gather(*checks)
            await wait_up_to(_CHECK_S, stopping.wait())
    finally:
        await listener.close()
        await client.close()


def _registry(config: BrokerConfig) -> ProcessorRegistry:
    """The users are in the store, so no request is checked, and no response has a secret."""
    status = {
        "brokerVersionDesc": f"ledgermq-{__version__}",
        "brokerActive": "false",
        NODE: config.dleger_self_id,
        ROLE: "FENCED",
        NO_VOTE: "true",
        FENCED: _REASON,
    }

    def handle(_: Connection, command: RemotingCommand) -> RemotingCommand:
        if command.code != RequestCode.GET_BROKER_RUNTIME_INFO:
            raise PeerError(ResponseCode.SERVICE_NOT_AVAILABLE, f"this node is fenced: {_REASON}")
        return response(ResponseCode.SUCCESS, body=KVTable(table=status).encode())

    registry = ProcessorRegistry()
    for code in RequestCode:
        registry.add(code, handle)
    return registry

"""Keeps `namesrvAddr` equal to the list of an address server."""

import asyncio
import logging
from typing import override

from ledgermq.base.log_once import LogOnce
from ledgermq.base.net import address_server
from ledgermq.base.net.addresses import without_password
from ledgermq.base.tasks import cancel_all, start_task

from .config.fields import BrokerConfig
from .registration import Registrar
from .services import BrokerService

log = logging.getLogger(__name__)

_SOURCE = "address server"
# The time for the address server's whole response. After it, the last list stays.
_TIMEOUT_S = 3.0
# The pause after a failure, while the broker has no list at all.
_RETRY_S = 1.0


class NameServerList(BrokerService):
    """Fetches the list regularly, until an operator sets `namesrvAddr`."""

    def __init__(self, config: BrokerConfig, registrar: Registrar) -> None:
        self._config = config
        self._registrar = registrar
        self._once = LogOnce(log)
        self._task: asyncio.Task[None] | None = None

    @override
    async def prepare(self) -> None:
        # The first list comes before the election, whose winner needs it at once.
        await self._refresh()

    @override
    async def joined(self) -> None:
        self._task = start_task(self._follow())

    @override
    async def close(self) -> None:
        await cancel_all(self._task)

    async def _follow(self) -> None:
        while True:
            pause_s = self._config.fetch_name_servers_interval_ms / 1000
            await asyncio.sleep(pause_s if self._config.namesrv_addr else min(pause_s, _RETRY_S))
            if await self._refresh():
                self._registrar.reconfigured()

    async def _refresh(self) -> bool:
        """Fetch the list and return whether it has changed. A failure keeps the last list."""
        config = self._config
        try:
            servers = tuple(await address_server.fetch(config.address_server_url, _TIMEOUT_S))
        except OSError as e:
            self._once.warning("no name servers from %s. Check addressServerUrl", e)
            return False
        self._once.reset()
        is_set_by_operator = config.namesrv_addr and config.sources.get("namesrv_addr") != _SOURCE
        if is_set_by_operator or set(servers) == set(config.namesrv_addr):
            return False
        url = without_password(config.address_server_url)
        log.info("name servers from %s: %s", url, ";".join(servers))
        config.change({"namesrv_addr": servers}, _SOURCE)
        return True

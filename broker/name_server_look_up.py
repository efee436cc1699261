"""Lets a broker register at every address of the host names in `namesrvAddr`."""

import asyncio
import logging
from typing import override

from ledgermq.base.clock import mono_ms
from ledgermq.base.log_once import LogOnce
from ledgermq.base.net.look_up import servers_behind
from ledgermq.base.tasks import cancel_all, gather, start_task, wait_up_to

from .config.fields import BrokerConfig
from .registration import Registrar
from .services import BrokerService

log = logging.getLogger(__name__)

_FIRST_LOOK_UP_S = 3.0
_CHECK_S = 1.0
# A response may lack a server that still has clients: a pod fails one readiness probe, or the
# resolver returns a part of the addresses. So an address leaves only after this many look-ups.
_MISSES = 3


class NameServerLookUp(BrokerService):
    """Looks up the names regularly. A failed look-up keeps the last addresses of its name."""

    def __init__(self, config: BrokerConfig, registrar: Registrar) -> None:
        self._config = config
        self._registrar = registrar
        self._once = LogOnce(log)
        # For each entry of `namesrvAddr`: its servers, and how many look-ups in a row lacked each.
        self._found: dict[str, dict[str, int]] = {}
        self._has_looked = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    @override
    async def prepare(self) -> None:
        # The first list comes before the election, whose winner needs it at once.
        self._registrar.use_servers(())
        self._task = start_task(self._follow())
        await wait_up_to(_FIRST_LOOK_UP_S, self._has_looked.wait())

    @override
    async def close(self) -> None:
        await cancel_all(self._task)

    async def _follow(self) -> None:
        due_ms = 0
        while True:
            entries = self._config.namesrv_addr
            interval_ms = self._config.fetch_name_servers_interval_ms
            is_due = mono_ms() >= due_ms
            if is_due:
                due_ms = mono_ms() + interval_ms
            await gather(*(self._look_up(e) for e in entries if is_due or not self._of(e)))
            self._found = {entry: self._of(entry) for entry in entries}
            self._registrar.use_servers(self._servers())
            self._has_looked.set()
            await asyncio.sleep(min(_CHECK_S, interval_ms / 1000))

    def _of(self, entry: str) -> dict[str, int]:
        return self._found.get(entry, {})

    def _servers(self) -> tuple[str, ...]:
        return tuple(dict.fromkeys(server for found in self._found.values() for server in found))

    async def _look_up(self, entry: str) -> None:
        try:
            servers = await servers_behind(entry)
        except (OSError, ValueError) as e:
            text = "the DNS look-up of the name server %s has failed: %s. Its last addresses stay"
            self._once.warning(text, entry, e, key=entry)
            return
        self._once.forget(entry)
        before = self._of(entry)
        found = {s: n + 1 for s, n in before.items() if n + 1 < _MISSES} | dict.fromkeys(servers, 0)
        self._found[entry] = found
        if found.keys() != before.keys():
            log.info("name servers of %s: %s", entry, ";".join(found))
            self._registrar.use_servers(self._servers())  # another name may be slow

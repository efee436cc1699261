"""This broker's address in records and message ids, which hold an IP address, never a name."""

import asyncio
import logging
import socket
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from typing import Any

from ledgermq.base.clock import mono_ms
from ledgermq.base.net.addresses import is_ip, is_loopback, join_address
from ledgermq.base.tasks import wait_up_to
from ledgermq.base.threads import start_thread
from ledgermq.remoting.message.ids import pack_host

from .own_address import has_ip, source_address

log = logging.getLogger(__name__)

_FIND_MS = 500


class StoreHost:
    """The address that clients connect to, as IP and port.

    Attributes:
        host: the IP or name.
        packed: see `pack_host`; its length never changes.
        is_name: the host is a name, whose address may change.
    """

    def __init__(
        self,
        host: str,
        port: int,
        find: Callable[[], str] | None = None,
        far_hosts: Sequence[str] = (),
    ) -> None:
        """Resolve a host name; records hold the loopback address until that succeeds.

        Args:
            host: the IP or name.
            port: for clients.
            find: returns the IP that this machine has, if `host` is not configured.
            far_hosts: the hosts that this broker talks to.
        """
        self.host, self._port = host, port
        self._find = find
        self._finding: Future[str] | None = None
        self._deadline_ms = 0
        self._family = socket.AF_INET
        self.is_name = not is_ip(host)
        self.packed = pack_host(join_address("127.0.0.1" if self.is_name else host, port))
        if self.is_name:
            try:
                found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
            except OSError as e:
                log.warning("the address of %s (brokerIP1) is not known yet: %s", host, e)
            else:
                # Debian maps a machine's own name to 127.0.1.1, which the others cannot reach.
                is_local = not is_loopback(host) and all(is_loopback(str(i[4][0])) for i in found)
                if is_local and (outside := source_address(far_hosts)):
                    self.packed, self.is_name = pack_host(join_address(outside, port)), False
                    return
                # As in Java, IPv4 first.
                self._family = min(info[0] for info in found)
                self._take(found)

    @property
    def may_change(self) -> bool:
        """Whether `look_up` can find another address."""
        return self.is_name or self._find is not None

    async def look_up(self) -> None:
        """Find this machine's address or resolve the name again; keep a valid address."""
        if self._find is not None:
            await self._find_again(self._find)
            return
        if not self.is_name:
            return
        loop = asyncio.get_running_loop()
        try:
            found = await loop.getaddrinfo(self.host, self._port, type=socket.SOCK_STREAM)
        except OSError:
            return  # keep the address while the resolver fails
        self._take(found)

    async def _find_again(self, find: Callable[[], str]) -> None:
        """Keep the address while the resolver is slow, because registrations wait for this."""
        if self._finding is None:
            try:
                self._finding = start_thread("own address", find)
            except OSError:
                return
            self._deadline_ms = mono_ms() + _FIND_MS
        finding = self._finding
        await wait_up_to((self._deadline_ms - mono_ms()) / 1000, asyncio.wrap_future(finding))
        if finding.done() and finding is self._finding:
            self._finding = None
            self._follow(finding.result())

    def _follow(self, host: str) -> None:
        if not is_loopback(self.host) and has_ip(self.host):
            return  # a machine with several addresses keeps the announced one
        packed = pack_host(join_address(host, self._port))
        # While the network is down, there is only the loopback address.
        if host == self.host or is_loopback(host) or len(packed) != len(self.packed):
            return
        log.warning("the address of this machine was %s and is %s (brokerIP1)", self.host, host)
        self.host, self.packed = host, packed

    def _take(self, found: list[tuple[Any, ...]]) -> None:
        hosts = [str(address[0]) for family, *_, address in found if family == self._family]
        packed = [pack_host(join_address(host, self._port)) for host in hosts]
        if packed and self.packed not in packed:
            self.packed = packed[0]
            log.info("%s (brokerIP1) has the address %s", self.host, hosts[0])

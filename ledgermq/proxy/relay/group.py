"""Tracks the leader of a broker group. Each node reports its own role, so no poll delays that."""

import asyncio
import logging
from collections.abc import Callable, Collection
from typing import Final

from ledgermq.base.budget import sweep
from ledgermq.base.clock import mono_ms
from ledgermq.base.errors import LedgerMQError
from ledgermq.base.tasks import Tasks, wait_up_to
from ledgermq.remoting.headers.relay import RelayHelloRequest, RelayHelloResponse
from ledgermq.remoting.relay_links import Dialler, greet

from .membership import Producers
from .requests import WAIT_MS

log = logging.getLogger(__name__)

_WATCH: Final = RelayHelloRequest(watches=True)
_PROBE_S: Final = 2.0
_REDIAL_S: Final = 0.2


class Group:
    """A broker group that has a port.

    Attributes:
        nodes: the last report of each node that responds, by address.
        leader: the address of the node that leads in the highest term.
        listeners: are called when `target` has changed.
        target: the node that gets requests: the leader, or any node while the group `is_down`.
        is_down: it has had no leader for longer than requests wait.
        problem: why the last attempt to reach a node has failed.
    """

    def __init__(self, name: str, port: int, dialler: Dialler, tasks: Tasks) -> None:
        self.name = name
        self.port = port
        self.nodes: dict[str, RelayHelloResponse] = {}
        self.leader: str | None = None
        self.target: str | None = None
        self.is_down = False
        self.problem = "no node is registered"
        self.listeners: set[Callable[[], None]] = set()
        self.producers = Producers()
        self._dialler = dialler
        self._tasks = tasks
        self._watches: dict[str, asyncio.Task[None]] = {}
        self._led_ms = mono_ms()

    @property
    def why_unavailable(self) -> str:
        """The reason for a client's error."""
        return (
            f"the relay reaches no leader of {self.name} ({self.problem}). Check the broker group"
            " with mqadmin doctor"
        )

    @property
    def watched(self) -> Collection[str]:
        """The addresses of the nodes, including those that do not respond."""
        return self._watches.keys()

    @property
    def members(self) -> dict[str, str]:
        """The target's `RelayHelloResponse.members`, as addresses by node id."""
        node = self.nodes.get(self.target or "")
        return dict(one.partition("=")[::2] for one in node.members.split()) if node else {}

    def watch(self, addresses: Collection[str]) -> None:
        """Watch exactly these nodes."""
        for address in self._watches.keys() - addresses:
            self._watches.pop(address).cancel()
        for address in addresses - self._watches.keys():
            self._watches[address] = self._tasks.start(self._watch(address))

    async def _watch(self, address: str) -> None:
        while True:
            try:
                await self._follow_role(address)
            except LedgerMQError as e:
                self.problem = str(e)
            await asyncio.sleep(_REDIAL_S)

    async def _follow_role(self, address: str) -> None:
        changed = asyncio.Event()

        def wake(*_: object) -> None:
            changed.set()

        link = await self._dialler.open(address, _WATCH, self.name, wake, wake)
        try:
            while True:
                changed.clear()
                self.nodes[address] = RelayHelloResponse.of(await greet(link, _WATCH))
                self.choose()
                await wait_up_to(_PROBE_S, changed.wait())
        finally:
            link.abort()
            self.nodes.pop(address, None)
            self.choose()

    def choose(self) -> None:
        """Choose the target; call it regularly, because the time without a leader counts."""
        terms = {address: node.term for address, node in self.nodes.items() if node.leads}
        leader = max(terms, key=terms.__getitem__, default=None)
        if leader or self.leader:
            self._led_ms = mono_ms()
        is_down = mono_ms() - self._led_ms > WAIT_MS
        if leader and leader != self.leader:
            log.info("port %d leads to %s, the leader of %s", self.port, leader, self.name)
        elif is_down and not self.is_down:
            log.warning("%s", self.why_unavailable)
        target = next(iter(self.nodes), None) if is_down else leader
        before, self.leader, self.is_down = self.target, leader, is_down
        self.target = target
        if target != before:
            sweep(list(self.listeners), lambda listener: listener())

"""Event loops that run in lock step on the virtual clock of shim.c, and their counts."""

import asyncio
import ctypes
import select
import threading
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Coroutine
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any
from unittest.mock import patch

from ledgermq.dledger.worker import Worker

from . import ROLES

# An event loop of asyncio with its private attributes, and its `role`.
Loop = Any

_ROUND_NS, _FSYNC_NS, _MAX_RUN_NS = 50_000, 300_000, 300 * 10**9
_SLOTS, _SLOT_WORDS = 65536, 1 + len(ROLES)


class World:
    """Runs one iteration of each loop that has work, and then advances the clock.

    Attributes:
        results: the counts by their names.
        is_warm_up: nothing is counted yet.
    """

    def __init__(self, folder: Path, *, traces: bool) -> None:
        self.folder, self.is_warm_up = folder, True
        self.results: dict[str, dict[str, Any]] = {}
        self.shim = shim = ctypes.PyDLL(None)  # it is preloaded
        self._traces = traces
        self._now_ns = ctypes.c_longlong.in_dll(shim, "now_ns")
        self._fsyncs = ctypes.c_longlong.in_dll(shim, "fsyncs")
        shim.role_function.restype = ctypes.py_object
        self._run_as = {role: shim.role_function(n) for n, role in enumerate(ROLES)}
        # Timers hash by their time. This clock gives many the same one, which would slow sets down.
        patch.object(asyncio.TimerHandle, "__hash__", object.__hash__).start()
        self._sockets = select.epoll()
        self._loops: list[Loop] = []
        self._frozen: list[Loop] = []
        self._between_rounds: list[Callable[[], None]] = []
        # The ends of running fsyncs. A thread needs no timer, so a loop's timers must not count.
        self._syncs: deque[tuple[int, Loop, Callable[[None], None]]] = deque()

    def loop(self, role: str) -> Loop:
        """Add the event loop of a process."""
        loop: Loop = asyncio.SelectorEventLoop()
        loop.role, loop.fd, loop._thread_id = role, loop._selector.fileno(), threading.get_ident()
        loop._selector.select = lambda _, poll=loop._selector.select: poll(0)
        self._sockets.register(loop.fd, select.EPOLLIN)
        self._loops.append(loop)
        return loop

    def freeze(self) -> None:
        """Stop all loops for good, so that later counts omit them."""
        for loop in self._loops:
            self._sockets.unregister(loop.fd)
        self._frozen += self._loops
        self._loops = []

    def run[T](self, loop: Loop, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run all loops until a coroutine has ended in one of them."""
        task: asyncio.Task[T] = loop.create_task(coroutine)
        end_ns = self._now_ns.value + _MAX_RUN_NS
        while not task.done():
            self._round()
            if self._now_ns.value > end_ns:
                raise TimeoutError(f"{coroutine} has not ended in five virtual minutes")
            while self._between_rounds:
                self._between_rounds.pop()()
        return task.result()

    def _round(self) -> None:
        now_s, has_run = self._now_ns.value / 1e9, False
        while self._syncs and self._syncs[0][0] <= self._now_ns.value:
            _, loop, on_end = self._syncs.popleft()
            loop.call_soon(on_end, None)
        readable = dict(self._sockets.poll(0))
        for loop in self._loops:
            is_due = loop._scheduled and loop._scheduled[0]._when <= now_s
            if loop._ready or is_due or loop.fd in readable:
                asyncio._set_running_loop(loop)
                self._run_as[loop.role](loop._run_once)
                has_run = True
        asyncio._set_running_loop(None)
        self._now_ns.value += _ROUND_NS
        if not (has_run or self._syncs):
            next_s = min(loop._scheduled[0]._when for loop in self._loops if loop._scheduled)
            self._now_ns.value = max(self._now_ns.value, int(next_s * 1e9) + 1000)

    def sync(self, call: Callable[[], None], on_end: Callable[[None], None]) -> None:
        """Replace `Worker.run`: make the call at once, and report its end after virtual time."""
        call()
        self._syncs.append((self._now_ns.value + _FSYNC_NS, asyncio.get_running_loop(), on_end))

    async def count(self, name: str, messages: float, work: Awaitable[object]) -> None:
        """Count what all loops do while `work` is awaited."""

        def begin() -> None:
            self._fsyncs.value = 0
            self.shim.trace(self._traces)
            self.shim.zero()

        def end() -> None:
            self.shim.dump(name.encode())
            self.shim.trace(False)
            self.results[name] = {
                "messages": messages,
                "fsyncs": self._fsyncs.value / messages,
                "functions": self._functions(messages) if self._traces else {},
            }

        await self._after_round(begin)
        await work
        await self._after_round(end)

    async def _after_round(self, action: Callable[[], None]) -> None:
        """Each loop iteration must be counted whole."""
        if not self.is_warm_up:
            self._between_rounds.append(action)
        await asyncio.sleep(0)

    def _functions(self, messages: float) -> dict[str, dict[str, float]]:
        """Return the bytecodes per message, by role and function."""
        found = {role: Counter[str]() for role in ROLES}
        table = (ctypes.c_longlong * (_SLOT_WORDS * _SLOTS)).in_dll(self.shim, "table")
        for slot, address in enumerate(table[::_SLOT_WORDS]):
            code = ctypes.cast(address, ctypes.py_object).value if address else None
            if code and (file := Path(code.co_filename)).parent != Path(__file__).parent:
                at = _SLOT_WORDS * slot
                for role, count in zip(ROLES, table[at + 1 : at + _SLOT_WORDS], strict=True):
                    found[role][f"{file.name}:{code.co_qualname}"] += count
        return {role: {f: n / messages for f, n in own.items() if n} for role, own in found.items()}


def remove_threads(world: World) -> None:
    """Run the work of all threads in their callers; an fsync still takes virtual time."""

    def submit[T](
        _: object, function: Callable[..., T], /, *args: Any, **options: Any
    ) -> Future[T]:
        future = Future[T]()
        try:
            future.set_result(function(*args, **options))
        except Exception as e:  # noqa: BLE001 - the future carries it
            future.set_exception(e)
        return future

    patch.object(ThreadPoolExecutor, "submit", submit).start()
    patch.object(Worker, "run", world.sync).start()
    patch.object(threading.Thread, "start", lambda thread: thread.run()).start()
    patch.object(threading.Thread, "join", lambda *_, **__: None).start()

"""Serves the probes of containers over HTTP, so that no Python has to start for them.

`GET /ready` and `GET /alive` run the check of `ledgermq ready` and of `ledgermq ready --alive` for
this process, which asks the port of its clients. A response has only the verdict, because it needs
no credentials. The reason goes to the log.
"""

import asyncio
import logging
import os
import time
from collections.abc import AsyncIterator, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import override

from ledgermq.base.net.listening import EVERY_ADDRESS
from ledgermq.base.single_flight import SingleFlight

from .http_server import HttpServer, method_and_path, response

log = logging.getLogger(__name__)

PORT_VARIABLE, FOLDER_VARIABLE = "LEDGERMQ_PROBE_PORT", "LEDGERMQ_PROBE_DIR"
# The minimum time between two checks for one path, so that strangers cannot keep a server busy.
_PAUSE_S = 0.5
_THREAD = "probe"
_FAILED = b"Failed. The server's log and `ledgermq ready` name the reason\n"

# Returns why the server is not ready, or with `alive=True` not alive; else "". It blocks.
Check = Callable[..., str]


class _Probe:
    """Runs one kind of check in a thread; concurrent requests share a run."""

    def __init__(self, name: str, check: Callable[[], str], threads: ThreadPoolExecutor) -> None:
        self._name, self._check, self._threads = name, check, threads
        self._next_s, self._trouble = 0.0, ""
        self.passes = SingleFlight(self._run).run

    async def _run(self) -> bool:
        await asyncio.sleep(self._next_s - time.monotonic())
        self._next_s = time.monotonic() + _PAUSE_S
        try:
            trouble = await asyncio.get_running_loop().run_in_executor(self._threads, self._check)
        except RuntimeError as e:  # the server has stopped, or the system refuses a thread
            trouble = f"cannot be checked: {e}"
        if trouble != self._trouble:
            verdict = f"fails: this server {trouble}" if trouble else "passes"
            log.info("the probe /%s %s", self._name, verdict)
        self._trouble = trouble
        return not trouble


class ProbeServer(HttpServer):
    """Responds to `GET /ready` and `GET /alive` with 200 or 503."""

    def __init__(self, check: Check) -> None:
        super().__init__()
        # One for each path: neither a slow check nor a hung disk may delay /alive.
        self._threads = ThreadPoolExecutor(2, _THREAD)
        self._probes = {
            f"/{name}": _Probe(name, partial(check, alive=name == "alive"), self._threads)
            for name in ("ready", "alive")
        }

    @override
    async def close(self) -> None:
        await super().close()
        self._threads.shutdown(wait=False, cancel_futures=True)

    @override
    async def _answer(self, request: str, transport: asyncio.BaseTransport) -> list[bytes]:
        method, path = method_and_path(request)
        if path not in self._probes:
            return response("404 Not Found", b"The probes are at /ready and /alive\n")
        if method != "GET":
            return response("405 Method Not Allowed", b"Use GET\n")
        if await self._probes[path].passes():
            return response("200 OK", b"Passed\n")
        return response("503 Service Unavailable", _FAILED)


@asynccontextmanager
async def serving_probes(kind: str) -> AsyncIterator[None]:
    """Serve the probes of this "namesrv", "broker" or "proxy", if the environment asks for them.

    The chart names a port on all addresses. The image names a folder instead, because containers
    may share a network: the server takes a free loopback port, and a file's name announces it.
    """
    port, folder = os.environ.get(PORT_VARIABLE), os.environ.get(FOLDER_VARIABLE)
    async with AsyncExitStack() as stack:
        if port or folder:
            server = ProbeServer(_own_check(kind))
            stack.push_async_callback(server.close)
            try:
                found = await server.listen(
                    EVERY_ADDRESS[0] if port else "127.0.0.1", int(port or 0)
                )
                if folder:
                    file = Path(folder, f"ledgermq-probe-{os.getpid()}-{found}")
                    file.touch()  # noqa: ASYNC240 (nothing is served yet)
                    stack.callback(file.unlink, missing_ok=True)
            except (OSError, OverflowError, ValueError) as e:
                log.warning("no probes: %s. Correct %s or %s", e, PORT_VARIABLE, FOLDER_VARIABLE)
        yield


def _own_check(kind: str) -> Check:
    from ledgermq.tooling.ready import state_of  # noqa: PLC0415 (only containers need its memory)

    # Each check reads the access rules again, which the log must not report as a change.
    for handler in logging.getLogger().handlers:
        handler.addFilter(
            lambda line: line.levelno > logging.INFO or not str(line.threadName).startswith(_THREAD)
        )
    return lambda *, alive: state_of(kind, os.getpid(), alive=alive)[1]

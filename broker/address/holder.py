"""Routes the group address to this node while the node is the leader."""

import asyncio
import logging
import os
import shlex
import signal
from collections.abc import Callable
from contextlib import suppress
from subprocess import DEVNULL, PIPE, STDOUT
from typing import override

from ledgermq.base.clock import mono_ms
from ledgermq.base.tasks import start_task, wait_up_to
from ledgermq.remoting.bodies.route import LOAD_BALANCER

log = logging.getLogger(__name__)

# A former leader keeps the address this long, so that its last responses reach their clients.
_RELEASE_S = 1.0
# Pauses between the leader's repeats of `up`; the last one applies from then on. The first repeat
# follows the former leader's `down`. Later ones restore an address that something else has removed.
_REPEATS_S = (2 * _RELEASE_S, 15.0)
_RETRY_S = 1.0
_TIMEOUT_S = 5.0
_KILL_S = 1.0
_OUTPUT_BYTES = 500


class Holder:
    """A node behind a load balancer, which holds the address; subclasses hold it themselves.

    Attributes:
        kind: how the address reaches this node, for operators.
        problem: why this node cannot take or release the address; "" if it can.
    """

    kind = LOAD_BALANCER

    def __init__(self, on_problem: Callable[[bool], None]) -> None:
        """`on_problem` is called with whether there is a problem, when that changes."""
        self.problem = ""
        self._on_problem = on_problem

    def _report(self, problem: str) -> None:
        before, self.problem = self.problem, problem
        if bool(problem) != bool(before):
            self._on_problem(bool(problem))

    async def start(self) -> None:
        """Prepare to hold the address, as a node that does not lead yet."""

    def lead(self, ready: bool) -> None:
        """Take the address, or release it."""

    async def close(self) -> None:
        """Release the address."""


class CommandHolder(Holder):
    """Runs the operator's command with the argument `up` or `down`, one run at a time."""

    kind = "command"

    def __init__(
        self, command: str, disconnect: Callable[[], None], on_problem: Callable[[bool], None]
    ) -> None:
        """Prepare the holder.

        Args:
            command: the program and its arguments, quoted as for a shell.
            disconnect: closes the connections that the release of the address would cut silently.
        """
        super().__init__(on_problem)
        self._words = shlex.split(command)
        self._disconnect = disconnect
        self._leads = False
        self._is_closed = False
        self._kept_until_ms = 0
        self._changed = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    @override
    async def start(self) -> None:
        self._task = start_task(self._follow_role())

    @override
    def lead(self, ready: bool) -> None:
        if ready != self._leads and not self._is_closed:
            self._leads = ready
            self._changed.set()

    @override
    async def close(self) -> None:
        self._leads, self._is_closed = False, True
        self._changed.set()
        if self._task is not None:
            await self._task

    def keep(self, *, is_kept: bool) -> None:
        """Set whether a former leader puts off its `down`, for as long as an `up` may take.

        No longer, because some commands can take an address only after its release.
        """
        self._kept_until_ms = mono_ms() + int(_TIMEOUT_S * 1000) if is_kept else 0

    async def _follow_role(self) -> None:
        # A killed predecessor of this process may have left the address on this machine.
        is_released, ups = False, 0
        while not (self._is_closed and is_released):
            self._changed.clear()
            pause_s: float | None = None
            if self._leads:
                is_released = False
                is_up = await self._run("up")
                pause_s = _REPEATS_S[min(ups, 1)] if is_up else _RETRY_S
                ups += is_up
            elif (ups or mono_ms() < self._kept_until_ms) and not self._is_closed:
                pause_s, ups = _RELEASE_S, 0
            elif not is_released:
                self._disconnect()
                is_last_try = self._is_closed
                is_released = await self._run("down") or is_last_try
                pause_s = 0 if is_released else _RETRY_S
            await wait_up_to(pause_s, self._changed.wait())

    async def _run(self, action: str) -> bool:
        """Run the command; return whether it has succeeded."""
        words = [*self._words, action]
        failure = await _failure_of(words)
        problem = f"{shlex.join(words)} {failure}" if failure else ""
        if problem and problem != self.problem:
            log.error("groupAddressCommand: %s", problem)
        self._report(problem)
        return not problem


async def _failure_of(words: list[str]) -> str:
    """Run a program; return the reason of its failure, or ""."""
    try:
        process = await asyncio.create_subprocess_exec(
            *words, stdin=DEVNULL, stdout=PIPE, stderr=STDOUT, start_new_session=True
        )
    except OSError as e:
        return f"cannot be started: {e.strerror}"
    assert process.stdout is not None
    output = b""
    try:
        async with asyncio.timeout(_TIMEOUT_S):
            while data := await process.stdout.read(1 << 16):
                output = (output + data)[-_OUTPUT_BYTES:]
            code = await process.wait()
    except TimeoutError:
        # Kill its children too: a late `up` must not overtake the next `down`.
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(process.pid, signal.SIGKILL)
        # Bounded: a command that runs as another user survives the signal.
        await wait_up_to(_KILL_S, process.communicate())  # `wait` would leave its pipe open
        return f"did not finish within {_TIMEOUT_S:.0f} s"
    text = " ".join(output.decode(errors="replace").split())
    return f"ended with exit code {code}: {text or 'no output'}" if code else ""

"""The measured servers, which run as real processes, each in its own folder.

`ours` and `java` use RocketMQ's protocol, and `nats` uses its own.

    with ours.group(folder, flush="SYNC_FLUSH") as peer:
        peer.create_topic("T", queues=8)
        ...  # load on peer.name_server; proc.usage(peer.processes)

Entering the context starts the processes and waits for a leader that has acknowledged one message.
Leaving it kills the processes, because their folder is removed afterwards. It raises PeerError if a
process had ended by itself, because the figures are wrong then.
"""

import atexit
import subprocess
import time
from collections.abc import Callable, Mapping
from pathlib import Path

HOST = "127.0.0.1"
_SHOWN_CHARS = 2000


class PeerError(Exception):
    """A peer could not be started or does not answer; the text ends with its logs."""


class Processes:
    """The processes of the peer `title`, which are killed at the latest when this program ends."""

    def __init__(self, title: str) -> None:
        self._title = title
        self._logs: set[Path] = set()
        self._started: dict[str, subprocess.Popen[bytes]] = {}
        self._killed: set[str] = set()

    @property
    def running(self) -> dict[str, int]:
        """Ids of the running processes by name."""
        return {name: p.pid for name, p in self._started.items() if p.poll() is None}

    def start(
        self, name: str, argv: list[str], log: Path, env: Mapping[str, str] | None = None
    ) -> None:
        """Start a process; its output is appended to `log`."""
        self._killed.discard(name)
        self._logs.add(log)
        with log.open("ab") as out:
            self._started[name] = subprocess.Popen(
                argv, env=env, stdin=subprocess.DEVNULL, stdout=out, stderr=subprocess.STDOUT
            )
        atexit.unregister(self.kill_all)
        atexit.register(self.kill_all)

    def wait_until(self, ready: Callable[[], bool], timeout_s: float) -> None:
        """Wait until the peer is ready.

        Raises:
            PeerError: a process has ended or the time is over; all processes are killed.
        """
        end = time.monotonic() + timeout_s
        while not ready():
            late = [f"not ready after {timeout_s:.0f} s"] if time.monotonic() > end else []
            if failure := self._failure(late):
                self.kill_all()
                raise PeerError(failure)
            time.sleep(0.01)

    def close(self, error: BaseException | None) -> None:
        """Kill all processes. If one had ended by itself, raise PeerError or annotate `error`."""
        failure = self._failure([])
        self.kill_all()
        if failure and error is None:
            raise PeerError(failure)
        if failure and error is not None:
            error.add_note(failure)

    def kill9(self, name: str) -> None:
        """Kill a process and wait for its end."""
        self._killed.add(name)
        self._started[name].kill()
        self._started[name].wait()

    def kill_all(self) -> None:
        """Kill all processes."""
        for name in self._started:
            self.kill9(name)
        atexit.unregister(self.kill_all)

    def _failure(self, reasons: list[str]) -> str:
        """Describe these reasons and the ended processes, with the ends of the logs; "" if none."""
        reasons = reasons + [
            f"{name} ended with {process.returncode}"
            for name, process in self._started.items()
            if name not in self._killed and process.poll() is not None
        ]
        if not reasons:
            return ""
        tails = [f"{log}:\n{log.read_text('utf-8')[-_SHOWN_CHARS:]}" for log in sorted(self._logs)]
        return "\n".join([f"{self._title}: {', '.join(reasons)}", *tails])

"""One cell of the table of promises: a topic, a consumer group, and its worker processes."""

import json
import signal
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count, product
from pathlib import Path
from typing import Any, NamedTuple
from uuid import uuid4

from ledgermq import sync

WAIT_S = 60
# Longer than any test, so a message that waits for its lease fails the test.
ENDLESS_S = 3600


def poll(look: Callable[[], Any], timeout_s: float) -> Any:
    """Wait for a true result. Eight cells that poll as fast as `wait_until` starve the workers."""
    end_s = time.monotonic() + timeout_s
    while not (found := look()) and time.monotonic() < end_s:
        time.sleep(0.2)
    return found


class Kind(NamedTuple):
    pops: bool
    is_ordered: bool
    is_blocking: bool
    has_batches: bool = False

    @property
    def consumer(self) -> str:
        return "SimpleConsumer" if self.pops else "Consumer"

    @property
    def is_by_key(self) -> bool:
        return self.pops and self.is_ordered

    def __str__(self) -> str:
        options = "-ordered" * self.is_ordered + "-batches" * self.has_batches
        return "sync." * self.is_blocking + self.consumer + options


KINDS = [Kind(*flags) for flags in product([False, True], repeat=3)]
BATCH_KINDS = [kind._replace(has_batches=True) for kind in KINDS]


class Step(NamedTuple):
    name: str
    key: str
    number: int
    failures: int
    pid: int
    time_s: float


class Cell:
    def __init__(self, kind: Kind, folder: Path, nameserver: str) -> None:
        self.kind, self.folder, self.nameserver = kind, folder, nameserver
        self.name = uuid4().hex[:12]
        self.sent: Counter[str] = Counter()
        self.workers: list[subprocess.Popen[bytes]] = []
        self.admin = sync.Admin(nameserver, timeout=WAIT_S).start()
        self._producer = sync.Producer("shop", nameserver, timeout=WAIT_S).start()
        self.admin.create_topic(self.name, queues=4)
        folder.mkdir()
        (folder / "steps").touch()

    def close(self) -> None:
        for worker in self.workers:
            worker.kill()
            worker.wait()
        self._producer.close()
        self.admin.close()

    def send(self, keys: str, *actions: str) -> None:
        """Send these actions to each key; a key is one letter."""
        for action, key in product(actions, keys):
            body = json.dumps([self.sent[key], action])
            self._producer.send(self.name, body, key=key)
            self.sent[key] += 1

    @contextmanager
    def load(self, pause_s: float = 0.1) -> Iterator[None]:
        """Keep sending to 26 keys during the block."""

        def send() -> None:
            for number in count():
                self.send(chr(ord("A") + number % 26), "work")
                if is_over.wait(pause_s):
                    return

        is_over = threading.Event()
        with ThreadPoolExecutor() as pool:
            sending = pool.submit(send)
            try:
                yield
            finally:
                is_over.set()
            sending.result()

    def start(
        self, kind: Kind | None = None, lease: float = ENDLESS_S, **options: Any
    ) -> subprocess.Popen[bytes]:
        kind = kind or self.kind
        options |= {"lease": lease} if kind.pops else {}
        options |= {"kind": kind.consumer, "is_blocking": kind.is_blocking}
        options |= {"group": self.name, "topics": self.name, "nameserver": self.nameserver}
        options |= {"ordered": kind.is_ordered, "timeout": 15}
        if kind.has_batches:
            options.setdefault("max_size", 4)
        command = sys.executable, Path(__file__).with_name("worker.py"), json.dumps(options)
        with (self.folder / "workers.txt").open("a") as log:
            self.workers.append(subprocess.Popen(command, cwd=self.folder, stderr=log))
        return self.workers[-1]

    def join(self, kind: Kind | None = None, **options: Any) -> subprocess.Popen[bytes]:
        """Start a worker, and wait until it is a member of the group."""

        def members() -> set[str]:
            return {member.client_id for member in self.admin.members(self.name)}

        before, worker = members(), self.start(kind, **options)
        self.wait(lambda: members() - before, "a new member")
        return worker

    def signal(self, worker: subprocess.Popen[bytes], number: int = signal.SIGTERM) -> None:
        worker.send_signal(number)
        line = f"{worker.pid} consumer of {self.name} is stopping"
        self.wait(lambda: line in self.log(), "the start of the shutdown")

    def stop(self, worker: subprocess.Popen[bytes]) -> None:
        worker.terminate()
        assert worker.wait(WAIT_S) == 0

    def end_hangs(self) -> None:
        (self.folder / "may-end").touch()

    def log(self) -> str:
        return (self.folder / "workers.txt").read_text()

    def steps(self, name: str = "", key: str = "") -> list[Step]:
        lines = (self.folder / "steps").read_text().split("\n")[:-1]
        steps = (Step(*row) for row in json.loads(f"[{','.join(lines)}]"))
        return [step for step in steps if name in ("", step.name) and key in ("", step.key)]

    def wait(self, look: Callable[[], Any], what: str, timeout_s: float = WAIT_S) -> Any:
        found = poll(look, timeout_s)
        assert found, f"waited in vain for {what}"
        return found

    def wait_for(self, name: str, key: str = "", times: int = 1) -> list[Step]:
        self.wait(lambda: len(self.steps(name, key)) >= times, f"{times} times {name} {key}")
        return self.steps(name, key)

    def stays(self, holds: Callable[[], bool], seconds: float) -> None:
        assert not poll(lambda: not holds(), seconds), self.steps()

    def dead_letters(self) -> list[tuple[str, int, str]]:
        letters = self.admin.dead_letters(self.name)
        return sorted((one.message.key, one.attempts, one.error) for one in letters)

    def finish(self, *, dead: int = 0, may_repeat: bool = False, is_ordered: bool = True) -> None:
        """Wait until all messages are handled, stop the workers, and check repeats and order."""

        def ended() -> Counter[tuple[str, int]]:
            return Counter((step.key, step.number) for step in self.steps("end"))

        self.wait(lambda: len(ended()) == self.sent.total() - dead, "all messages")
        for worker in self.workers:
            if worker.poll() is None:
                self.stop(worker)
        assert len(self.dead_letters()) == dead
        repeated = [message for message, times in ended().items() if times > 1]
        assert may_repeat or repeated == []
        for key in self.sent if is_ordered and self.kind.is_ordered else ():
            has_batches = self.kind.has_batches
            numbers = [step.number for step in self.steps("end" * has_batches, key)]
            # A queue restarts at its committed offset, and a key at the start of its batch.
            if may_repeat and (has_batches or not self.kind.pops):
                numbers = list(dict.fromkeys(numbers))
            assert numbers == sorted(numbers), key

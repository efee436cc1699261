"""Real workers of a Celery application, and what their tasks have noted."""

import os
import signal
import subprocess
import sys
from collections import Counter
from itertools import count
from pathlib import Path

from tests.drill.fast_try import ROOT
from tests.support import wait_until

APP = "tests.drill.celery_app"
NAMES = count()
ONE_AT_A_TIME = ("-c", "1", "--prefetch-multiplier", "1")


class Workers:
    """Runs workers of an application, each in processes of its own."""

    def __init__(self, folder: Path, broker: str, app: str = APP) -> None:
        self.notes = folder / "notes"
        self.notes.touch()
        self._app = app
        self._folder = folder
        self.environment = os.environ | {
            "PYTHONPATH": os.pathsep.join((str(ROOT), str(folder))),
            "DRILL_BROKER": broker,
            "DRILL_NOTES": str(self.notes),
        }
        self._running: dict[str, subprocess.Popen[bytes]] = {}

    def celery(self, *words: str) -> list[str]:
        return [sys.executable, "-P", "-m", "celery", "-A", self._app, *words]

    def start(self, *options: str) -> subprocess.Popen[bytes]:
        """Start a worker and wait until it is ready."""
        name = f"worker{next(NAMES)}"
        log = self._folder / f"{name}.log"
        words = self.celery("worker", "-c", "2", "-l", "INFO", "-n", f"{name}@drill", *options)
        with log.open("wb") as out:
            worker = subprocess.Popen(
                words, cwd=self._folder, env=self.environment, stdout=out, stderr=out,
                start_new_session=True,
            )  # fmt: skip
        self._running[f"{name}@drill"] = worker
        wait_until(lambda: b" ready." in log.read_bytes(), what="a worker that is ready")
        return worker

    def ask(self, *words: str) -> str:
        """Run a command of Celery in a process of its own."""
        done = subprocess.run(
            self.celery(*words), cwd=self._folder, env=self.environment, capture_output=True,
            text=True, timeout=60, check=False,
        )  # fmt: skip
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def ping(self) -> None:
        """Ask all workers, from another process, whether they are there."""
        names = ",".join(self._running)
        answers = self.ask("inspect", "ping", "-t", "60", "-d", names)
        assert answers.count("pong") == len(self._running), answers

    def noted(self) -> Counter[str]:
        return Counter(self.notes.read_text().splitlines())

    def wait_for(self, total: int) -> Counter[str]:
        """Wait until so many tasks have run; return how often each did."""
        tasks = {str(n) for n in range(total)}
        wait_until(lambda: tasks <= self.noted().keys(), 120, "all tasks")
        return Counter({name: times for name, times in self.noted().items() if name in tasks})

    def run_steps(self, total: int, name: str) -> list[int]:
        """Let the `step` tasks run until there are `total` notes; return the positions of one."""
        self.notes.with_name("go").touch()
        wait_until(lambda: self.noted().total() >= total, 120, "all tasks")
        return [at for at, text in enumerate(self.notes.read_text().splitlines()) if text == name]

    def close(self) -> None:
        for worker in self._running.values():
            if worker.poll() is None:
                os.killpg(worker.pid, signal.SIGKILL)
                worker.wait()

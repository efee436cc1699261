"""Plays stories with the client and the servers of one commit."""

import json
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from shutil import copytree
from tempfile import TemporaryDirectory

from ledgermq.local.ports import release_block, reserve_block
from tests.interop import jvm
from tests.interop.grpc_clients import PYTHON
from tests.interop.java_peer import DEFAULT_VERSION
from tests.interop.old_clients import python_package
from tests.support.cluster import ROOT
from tests.support.releases import ReleaseLauncher

from .model import Outcome, Violation
from .story import FAULTS, Step, to_text

# The commit's own `ledgermq` comes first, and then today's tests.
_PLAYER = f"""
import ledgermq, runpy, sys
sys.path.insert(0, {str(ROOT)!r})
runpy.run_module("tests.stories.player", run_name="__main__")
"""
_PORTS = {"NAMESRV_PORT": 0, "BROKER_PORT": 3, "DLEDGER_PORT": 80, "PROXY_PORT": 90}
# Small files, and a tenth of the time after which `doctor` reports a consumer group.
_CONF = "mappedFileSizeCommitLog=33554432\nconsumerStuckTimeMs=4500\nenablePropertyFilter=true"
_STORY_S = 600


@contextmanager
def java_members() -> Iterator[str]:
    """Run `Members.java`, and yield its port."""
    with TemporaryDirectory() as home:
        flags = [*jvm.QUICK_FLAGS, "-Xmx512m", *jvm.isolation(Path(home))]
        flags += "-Drocketmq.client.rebalance.waitInterval=2000", "-Drocketmq.client.logLevel=OFF"
        classes = jvm.class_path(DEFAULT_VERSION, "rocketmq-client")
        argv = "java", *flags, "-cp", classes, str(Path(__file__).with_name("Members.java"))
        with subprocess.Popen(argv, env=jvm.environment(), stdout=subprocess.PIPE) as process:
            assert process.stdout is not None
            try:
                yield str(int(process.stdout.readline()))
            finally:
                process.kill()


class Stage(ExitStack):
    """Stories without faults share one cluster of each deployment, until the stage closes."""

    def __init__(self, commit: str | None, jvm_port: str) -> None:
        """Without a commit, it runs the checkout."""
        super().__init__()
        self._env = os.environ | {
            "PYTHONPATH": ReleaseLauncher(commit).import_path if commit else str(ROOT),
            "GRPC_PYTHON": str(python_package(PYTHON, with_dependencies=True)),
            "JVM_PORT": jvm_port,
            "EXTRA_CONF": _CONF,
        }
        self._env.pop("PYTHONDONTWRITEBYTECODE", None)
        self._shared: dict[str, dict[str, str]] = {}
        self._lock = threading.Lock()
        self._interrupted = threading.Event()

    def interrupt(self) -> None:
        """Make running and later calls of `play` raise `InterruptedError`."""
        self._interrupted.set()

    def play(self, steps: list[Step], logs: Path | None = None) -> Outcome:
        """Play a story, from any thread; if it fails, the folder `logs` gets all logs."""
        deployment = steps[0].name
        with ExitStack() as stack:
            if any(step.verb in FAULTS for step in steps):
                env = stack.enter_context(self._cluster(deployment))
            else:
                with self._lock:
                    if deployment not in self._shared:
                        self._shared[deployment] = self.enter_context(self._cluster(deployment))
                env = self._shared[deployment]
            home = Path(stack.enter_context(TemporaryDirectory()))
            found = _run_player(steps, env, home, self._interrupted)
            if found.violations and logs:
                copytree(home, logs, dirs_exist_ok=True)
                copytree(Path(env["STORE_ROOT"], "logs"), logs / "servers", dirs_exist_ok=True)
        return found

    @contextmanager
    def _cluster(self, deployment: str) -> Iterator[dict[str, str]]:
        def ledgermq(*arguments: str) -> None:
            argv = sys.executable, "-P", "-m", "ledgermq", *arguments
            subprocess.run(argv, env=env, cwd=home, stdout=subprocess.DEVNULL, check=True)

        with TemporaryDirectory(prefix="stories-") as home, ExitStack() as stack:
            stack.callback(release_block, first := reserve_block())
            env = self._env | {name: str(first + offset) for name, offset in _PORTS.items()}
            env |= {"STORE_ROOT": f"{home}/store", "NAMESRV_ADDR": f"127.0.0.1:{first}"}
            ledgermq("start", deployment)
            stack.callback(ledgermq, "stop")
            yield env


def _run_player(
    steps: list[Step], env: dict[str, str], home: Path, interrupted: threading.Event
) -> Outcome:
    log, verdict = home / "player.log", home / "verdict.json"
    with log.open("w") as errors, verdict.open("w") as output:
        argv, env = [sys.executable, "-c", _PLAYER, to_text(steps)], env | {"HOME": str(home)}
        player = subprocess.Popen(
            argv, env=env, cwd=home, stdout=output, stderr=errors, process_group=0
        )
    for _ in range(_STORY_S):
        if interrupted.wait(1) or player.poll() is not None:
            break
    with suppress(ProcessLookupError):
        os.killpg(player.pid, signal.SIGKILL)  # also its gRPC programs
    player.wait()
    if interrupted.is_set():
        raise InterruptedError
    if not (text := verdict.read_text()):
        return Outcome([Violation("no verdict", log.read_text()[-500:])], {})
    violations, measurements = json.loads(text)
    return Outcome([Violation(*fields) for fields in violations], measurements)

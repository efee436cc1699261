"""Plays stories with the client and the servers of one commit."""

import fcntl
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
from tempfile import TemporaryDirectory, mkdtemp

from ledgermq.local.machine.ports import release_block, reserve_block
from tests.interop import jvm
from tests.interop.grpc_clients import PYTHON
from tests.interop.old_clients import python_package
from tests.support.cluster import ROOT
from tests.support.releases import ReleaseLauncher

from .model import Outcome, Violation
from .rounds import Round
from .story import RAFT_DEPLOYMENTS, Step, to_text

# The commit's own `ledgermq` comes first, and then today's tests.
_PLAYER = f"""
import gc, ledgermq, runpy, sys
gc.set_threshold(50_000)
sys.path.insert(0, {str(ROOT)!r})
runpy.run_module("tests.stories.player", run_name="__main__")
"""
_PORTS = {"NAMESRV_PORT": 0, "BROKER_PORT": 3, "DLEDGER_PORT": 80, "PROXY_PORT": 90}
# Small files, and a tenth of the time after which `doctor` reports a consumer group.
_CONF = "mappedFileSizeCommitLog=33554432\nconsumerStuckTimeMs=4500\nenablePropertyFilter=true"
_JAVA_CLIENT = "5.5.0"  # those of RocketMQ 4 cannot pop
_STORY_S = 900
_NICE = 5


@contextmanager
def java_members() -> Iterator[str]:
    """Run `Members.java`, and yield its port."""
    with TemporaryDirectory() as home:
        flags = [*jvm.QUICK_FLAGS, "-Xmx512m", *jvm.isolation(Path(home))]
        flags += "-Drocketmq.client.rebalance.waitInterval=2000", "-Drocketmq.client.logLevel=OFF"
        classes = jvm.class_path(_JAVA_CLIENT, "rocketmq-client")
        argv = "java", *flags, "-cp", classes, str(Path(__file__).with_name("Members.java"))
        with subprocess.Popen(
            argv, env=jvm.environment(), stdout=subprocess.PIPE, start_new_session=True
        ) as process:
            assert process.stdout is not None
            try:
                yield str(int(process.stdout.readline()))
            finally:
                process.kill()


class Stage:
    def __init__(self, commit: str | None, jvm_port: str) -> None:
        """Without a commit, it runs the checkout."""
        path = ReleaseLauncher(commit).import_path if commit else str(ROOT)
        self.changelog = Path(path.split(os.pathsep)[0], "CHANGELOG.md").read_text("utf-8")
        self._env = os.environ | {
            "PYTHONPATH": path,
            "GRPC_PYTHON": str(python_package(PYTHON, with_dependencies=True)),
            "JVM_PORT": jvm_port,
            "EXTRA_CONF": _CONF,
        }
        self._env.pop("PYTHONDONTWRITEBYTECODE", None)
        self._interrupted = threading.Event()

    def interrupt(self) -> None:
        """Make running and later calls of `play` raise `InterruptedError`."""
        self._interrupted.set()

    def play(self, stories: Round, logs: Path | None = None) -> dict[str, Outcome]:
        """Play a round in a new cluster; `logs` gets a folder for each story that fails."""
        if not stories:
            return {}
        (deployment,) = {steps[0].name for steps in stories.values()}
        with self._cluster(deployment) as env, ExitStack() as stack:
            store, players = Path(env["STORE_ROOT"]), {}
            homes = {name: Path(mkdtemp(dir=store.parent)) for name in stories}
            with _tickets(store):  # until all have theirs
                for name, steps in stories.items():
                    players[name] = stack.enter_context(_player(steps, env, homes[name]))
                    self._sleep(0.5)
            for _ in range(_STORY_S):
                if any(player.poll() is None for player in players.values()):
                    self._sleep(1)
            outcomes = {name: _outcome(home) for name, home in homes.items()}
            for name, outcome in outcomes.items():
                if outcome.violations and logs:
                    copytree(homes[name], logs / name, dirs_exist_ok=True)
                    copytree(store / "logs", logs / name / "servers", dirs_exist_ok=True)
        return outcomes

    def _sleep(self, seconds: float) -> None:
        if self._interrupted.wait(seconds):
            raise InterruptedError

    @contextmanager
    def _cluster(self, deployment: str) -> Iterator[dict[str, str]]:
        def ledgermq(*arguments: str) -> None:
            argv = sys.executable, "-P", "-m", "ledgermq", *arguments
            subprocess.run(argv, env=env, cwd=home, stdout=subprocess.DEVNULL, check=True)

        with TemporaryDirectory(prefix="stories-") as home, ExitStack() as stack:
            stack.callback(release_block, first := reserve_block())
            env = self._env | {name: str(first + offset) for name, offset in _PORTS.items()}
            env |= {"STORE_ROOT": f"{home}/store", "NAMESRV_ADDR": f"127.0.0.1:{first}"}
            env["CLUSTER"] = "RaftCluster" if deployment in RAFT_DEPLOYMENTS else "DefaultCluster"
            ledgermq("start", deployment)
            stack.callback(ledgermq, "stop")
            yield env


@contextmanager
def _tickets(store: Path) -> Iterator[list[int]]:
    """Yield open files that delay the two meetings of a round; see `programs.meet`."""
    with (store / "meeting0").open("a") as first, (store / "meeting1").open("a") as second:
        for file in first, second:
            fcntl.flock(file, fcntl.LOCK_SH)
        yield [first.fileno(), second.fileno()]


@contextmanager
def _player(
    steps: list[Step], env: dict[str, str], home: Path
) -> Iterator[subprocess.Popen[bytes]]:
    with (
        (home / "player.log").open("w") as errors,
        (home / "verdict.json").open("w") as output,
        _tickets(Path(env["STORE_ROOT"])) as tickets,
    ):
        player = subprocess.Popen(
            [sys.executable, "-c", _PLAYER, to_text(steps)],
            env=env
            | {"HOME": str(home), "PYTHONHASHSEED": "0", "TICKETS": " ".join(map(str, tickets))},
            cwd=home,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=errors,
            pass_fds=tickets,
            start_new_session=True,
        )
    # One server has many players, so under overload they must wait, not the server.
    with suppress(OSError):
        os.setpriority(os.PRIO_PROCESS, player.pid, _NICE)
        Path(f"/proc/{player.pid}/autogroup").write_text(str(_NICE))  # Linux weighs sessions
    try:
        yield player
    finally:
        with suppress(ProcessLookupError):
            os.killpg(player.pid, signal.SIGKILL)  # also its programs
        player.wait()


def _outcome(home: Path) -> Outcome:
    if not (text := (home / "verdict.json").read_text()):
        return Outcome([Violation("no verdict", (home / "player.log").read_text()[-500:])], {})
    violations, measurements = json.loads(text)
    return Outcome([Violation(*fields) for fields in violations], measurements)

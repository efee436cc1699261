"""The brokers of `bench.celery_tasks`. Each yields its URL and the ids of its server processes."""

import os
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from ledgermq.celery_transport.link import links
from ledgermq.testing import cluster
from tests.support.ports import free_ports

type Started = Iterator[tuple[str, list[int]]]

_START_S = 180
# Erlang's schedulers would spin while they wait, and its nodes would listen on all addresses.
_ERLANG = "+sbwt none +sbwtdcpu none +sbwtdio none -kernel inet_dist_use_interface {127,0,0,1}"


def family(pid: int) -> list[int]:
    """Return a process and its descendants."""
    files = Path(f"/proc/{pid}/task").glob("*/children")
    children = (int(child) for file in files for child in file.read_text().split())
    return [pid, *(p for child in children for p in family(child))]


@contextmanager
def ledgermq() -> Started:
    """Run a name server and three brokers with SYNC_FLUSH."""
    with cluster({"flushDiskType": "SYNC_FLUSH"}) as running:
        processes = running._processes
        pids = [pid for node in processes.nodes if (pid := processes.pid(node))]
        yield f"ledgermq://{running.nameserver}", pids
        links.close()


@contextmanager
def redis() -> Started:
    """Run one server that writes nothing to its disk."""
    (port,) = free_ports(1)
    options = ["--port", str(port), "--bind", "127.0.0.1", "--save", ""]
    with subprocess.Popen(["redis-server", *options], stdout=subprocess.DEVNULL) as server:
        try:
            yield f"redis://127.0.0.1:{port}/0", [server.pid]
        finally:
            server.terminate()


def _kill_group(pid: int) -> None:
    with suppress(ProcessLookupError):
        os.killpg(pid, signal.SIGKILL)


@contextmanager
def rabbitmq() -> Started:
    """Run three nodes; the URL is that of the first, where a new queue has its leader."""
    epmd_port, *ports = free_ports(7)
    members = [f"cluster_formation.classic_config.nodes.{n} = r{n}@localhost" for n in range(3)]
    with tempfile.TemporaryDirectory() as temporary, ExitStack() as stack:
        home = Path(temporary)
        (home / ".erlang.cookie").write_text(os.urandom(16).hex())
        (home / ".erlang.cookie").chmod(0o400)
        (home / "plugins").write_text("[].")

        def start(program: str, log: Path, **variables: object) -> subprocess.Popen[bytes]:
            variables = {f"RABBITMQ_{name}": value for name, value in variables.items()}
            variables |= {"HOME": home, "ERL_EPMD_ADDRESS": "127.0.0.1", "ERL_EPMD_PORT": epmd_port}
            env = os.environ | {name: str(value) for name, value in variables.items()}
            with log.open("w") as out:
                process = subprocess.Popen(
                    [program], env=env, stdout=out, stderr=out, start_new_session=True
                )
            stack.enter_context(process)
            stack.callback(_kill_group, process.pid)
            return process

        start("epmd", home / "epmd.out")
        nodes = {}
        for n in range(3):
            lines = (
                f"listeners.tcp.1 = 127.0.0.1:{ports[n]}",
                "cluster_formation.peer_discovery_backend = classic_config",
                *members,
            )
            (config := home / f"{n}.conf").write_text("\n".join(lines))
            nodes[home / f"{n}.out"] = start(
                "rabbitmq-server", home / f"{n}.out", NODENAME=f"r{n}@localhost",
                CONFIG_FILE=config, MNESIA_BASE=home / f"data{n}", LOG_BASE=home / f"log{n}",
                DIST_PORT=ports[3 + n], ENABLED_PLUGINS_FILE=home / "plugins",
                SERVER_ADDITIONAL_ERL_ARGS=_ERLANG,
            )  # fmt: skip
        end_s = time.monotonic() + _START_S
        for log, node in nodes.items():
            while "completed with" not in (text := log.read_text()):
                if time.monotonic() > end_s or node.poll() is not None:
                    raise SystemExit(f"RabbitMQ has not started. Its output ends: {text[-1500:]}")
                time.sleep(0.3)
        pids = [pid for node in nodes.values() for pid in family(node.pid)]
        yield f"amqp://guest:guest@127.0.0.1:{ports[0]}//", pids

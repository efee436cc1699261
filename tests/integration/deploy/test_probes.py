"""The probes of the image and the chart, over HTTP."""

import asyncio
import os
import signal
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from ledgermq.local import Cluster, on_free_ports
from ledgermq.local.machine.ports import has_listener
from ledgermq.process import probes
from tests.support import free_ports, wait_until

DEPLOY = Path(__file__).resolve().parents[3] / "deploy"
HEALTHCHECK = DEPLOY / "container/healthcheck"


async def get(port: int, path: str, method: str = "GET") -> tuple[int, str]:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(f"{method} {path} HTTP/1.1\r\nHost: pod\r\n\r\n".encode())
    text = (await reader.read()).decode()
    writer.close()
    return int(text.split()[1]), text


def healthcheck(folder: Path) -> int:
    """Run the image's check; the exit code is 42 if it has started `ledgermq`."""
    (folder / "ledgermq").write_text("#!/bin/sh\nexit 42\n")
    (folder / "ledgermq").chmod(0o755)
    env = {"PATH": str(folder), probes.FOLDER_VARIABLE: str(folder)}
    return subprocess.run(["/bin/bash", HEALTHCHECK], env=env, timeout=20, check=False).returncode


async def test_only_the_log_gets_the_reason(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO")
    server = probes.ProbeServer(lambda *, alive: "" if alive else "waits for n2")
    port = await server.listen("127.0.0.1", 0)
    ready, *others = [await get(port, path) for path in ("/ready", "/alive", "/metrics")]
    others.append(await get(port, "/alive", "POST"))
    await server.close()
    assert [status for status, _ in (ready, *others)] == [503, 200, 404, 405]
    assert "n2" not in ready[1]
    assert "/ready fails: this server waits for n2" in caplog.text


async def test_a_slow_check_is_shared_and_does_not_delay_the_other_probe() -> None:
    over, runs = threading.Event(), []

    def check(*, alive: bool) -> str:
        runs.append(alive)
        return "" if alive or over.wait(20) else "hangs"

    server = probes.ProbeServer(check)
    port = await server.listen("127.0.0.1", 0)
    waiting = asyncio.gather(*(get(port, "/ready") for _ in range(20)))
    assert (await get(port, "/alive"))[0] == 200
    over.set()
    assert {status for status, _ in await waiting} == {200}
    await server.close()
    assert runs.count(False) <= 2


@pytest.mark.skipif(not Path("/proc/self").exists(), reason="the image is Linux")
async def test_health_check_needs_every_running_server(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(probes.FOLDER_VARIABLE, str(tmp_path))
    monkeypatch.setattr(probes, "_PAUSE_S", 0)
    monkeypatch.setattr(probes, "_own_check", lambda kind: lambda **_: "waits" * (kind == "broker"))
    (tmp_path / "ledgermq-probe-99999999-1").touch()  # of a killed server
    async with probes.serving_probes("namesrv"):
        assert await asyncio.to_thread(healthcheck, tmp_path) == 0
        async with probes.serving_probes("broker"):
            assert await asyncio.to_thread(healthcheck, tmp_path) == 1
        assert await asyncio.to_thread(healthcheck, tmp_path) == 0
    assert await asyncio.to_thread(healthcheck, tmp_path) == 42


@pytest.mark.slow
def test_real_servers_without_a_majority_are_only_alive(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(probes.FOLDER_VARIABLE, str(tmp_path))
    with Cluster(on_free_ports(tmp_path / "cluster")) as cluster:
        wait_until(lambda: healthcheck(tmp_path) == 0, 30)
        for _ in range(2):
            cluster.wait_for_leader()
            cluster.kill_leader()
        [last] = filter(None, map(cluster.pid, cluster.brokers))
        [file] = tmp_path.glob(f"ledgermq-probe-{last}-*")
        port = int(file.name.rpartition("-")[2])
        assert [asyncio.run(get(port, path))[0] for path in ("/ready", "/alive")] == [503, 200]
        assert healthcheck(tmp_path) == 1


@pytest.mark.slow
def test_the_chart_runs_ledgermq_ready_for_an_image_without_probes(tmp_path: Path) -> None:
    (tmp_path / "old/ledgermq/process").mkdir(parents=True)
    for name, text in {"mqnamesrv": "", "ledgermq": '[ "$*" = "ready --alive" ]'}.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{text}\n")
        (tmp_path / name).chmod(0o755)
    [port] = free_ports(1)
    env = {"PATH": str(tmp_path), "PYTHONPATH": "old", probes.PORT_VARIABLE: str(port)}
    command = sys.executable, "-S", DEPLOY / "helm/ledgermq/files/start.py", "mqnamesrv", "conf"
    with subprocess.Popen(command, cwd=tmp_path, env=env, start_new_session=True) as pod:
        try:
            wait_until(lambda: has_listener("127.0.0.1", port), 20)
            found = [asyncio.run(get(port, path))[0] for path in ("/ready", "/alive", "/")]
        finally:
            os.killpg(pod.pid, signal.SIGKILL)
    assert found == [503, 200, 404]

"""fast-try.sh with real processes."""

import os
import pty
import re
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.drill.fast_try import ROOT, FastTry, copy_of_the_tree
from tests.support import wait_until
from tests.support.output import read_line

pytestmark = pytest.mark.slow

MEGABYTE = 1_000_000


def test_start_status_and_stop(fast_try: FastTry) -> None:
    fast_try.env["PROXY_PORT"] = str(int(fast_try.env["DLEDGER_PORT"]) - 5)
    shown = fast_try("start").stdout
    ids = re.findall(r"^RaftCluster +RaftNode00 +(\d) +\S+:\d+", shown, re.MULTILINE)
    assert len(ids) == 3, shown
    assert ids[0] == "0"
    assert f"Logs: {fast_try.store}/logs" in shown
    assert f"web console: 127.0.0.1:{int(fast_try.env['NAMESRV_PORT']) + 8}\n" in shown
    next_commands = shown.partition("Next: ")[2]
    assert len(next_commands.strip().splitlines()) == 3
    for word in ("sendMessage", "kill-leader", "stop"):
        assert word in next_commands

    roles = fast_try.status()
    assert [role for role, _ in roles.values()].count("leader") == 1
    assert len({pid for _, pid in roles.values()}) == 5
    assert roles["proxy"][0] == "gRPC endpoint"

    again = fast_try("start")
    assert "It is already running" in again.stdout
    assert fast_try.status() == roles

    disk = sum(p.stat().st_blocks * 512 for p in fast_try.store.rglob("*") if p.is_file())
    assert disk < 100 * MEGABYTE
    assert "boot success" in fast_try("logs", "n1").stdout

    assert "Stopped:" in fast_try("stop").stdout
    assert fast_try.processes() == []
    assert fast_try("status", code=5).stdout.count(" down ") == 5


def test_command_that_a_missing_name_server_advises_lets_a_program_send(fast_try: FastTry) -> None:
    def run(*words: str) -> subprocess.CompletedProcess[str]:
        env = fast_try.env | {"NAMESRV_ADDR": fast_try.namesrv}
        command = [sys.executable, "-m", *words]
        return subprocess.run(
            command, env=env, capture_output=True, text=True, timeout=180, check=False
        )

    program = "ledgermq.examples.quickstart_producer", "--count", "1"
    [advised] = re.findall("`(.*?)`", run(*program).stderr)
    started = run(*advised.split())
    assert started.returncode == 0, started.stdout + started.stderr
    assert "SEND_OK" in run(*program).stdout


def test_kill_leader_and_restart(fast_try: FastTry) -> None:
    fast_try("start")
    before = fast_try.status()
    leader = fast_try.leader()
    now_ms = time.time() * 1000
    said = fast_try("kill-leader").stdout
    killed = re.search(
        r"Killed (\S+), the leader of RaftNode00: pid (\d+) at .* \((\d+) ms\)", said
    )
    assert killed, said
    assert killed[1] == leader
    assert int(killed[2]) == before[leader][1]
    assert 0 <= int(killed[3]) - now_ms < 60_000
    assert re.search(r"^n\d leads RaftNode00 after \d+ ms", said, re.MULTILINE)
    assert said.endswith(f" restart {leader}\n")

    after = fast_try.status(code=5)
    assert after[leader] == ("down", 0)
    assert [role for role, _ in after.values()].count("leader") == 1
    assert f"{leader} runs again" in fast_try("restart", leader).stdout
    wait_until(
        lambda: fast_try.status()[leader][0].startswith("follower"), what=f"{leader} following"
    )


def test_slow_leader_is_replaced_and_left_by_the_client(fast_try: FastTry) -> None:
    fast_try("start")
    slow = fast_try.leader()
    said = fast_try("slow-leader").stdout
    before, after = re.split(r"n\d leads RaftNode00 after \d+ s", said)
    assert f"Slowing {slow}, the leader of RaftNode00" in before
    slowest, fastest = (
        pick(map(int, re.findall(r"(\d+) sends", text)))
        for pick, text in ((min, before), (max, after))
    )
    assert fastest > 3 * slowest, said
    assert fast_try.status()[slow][0].startswith("follower")


def test_restarts_a_running_node(fast_try: FastTry) -> None:
    fast_try("start")
    old = fast_try.status()["n1"][1]
    fast_try("restart", "n1")
    new = fast_try.status()["n1"][1]
    assert new not in (0, old)


def test_start_restarts_missing_nodes(fast_try: FastTry) -> None:
    fast_try("start")
    before = fast_try.status()
    os.kill(before["n2"][1], signal.SIGKILL)
    wait_until(lambda: before["n2"][1] not in fast_try.processes(), what="the end of n2")
    assert "Starting: n2." in fast_try("start").stdout
    after = fast_try.status()
    assert {name: pid for name, (_, pid) in after.items() if name != "n2"} == {
        name: pid for name, (_, pid) in before.items() if name != "n2"
    }


def test_ignores_pid_files_from_before_a_reboot(fast_try: FastTry) -> None:
    run = fast_try.store / "run"
    run.mkdir(parents=True)
    # The pid of another program, an unused pid, and invalid text.
    (run / "n0.pid").write_text(f"{os.getpid()}\n")
    (run / "n1.pid").write_text("4194000\n")
    (run / "n2.pid").write_text("not a number\n")
    fast_try("stop")
    fast_try("start")
    assert len(fast_try.processes()) == 4


def test_other_commands_use_the_settings_of_start(fast_try: FastTry) -> None:
    fast_try("start")
    for name in ("NAMESRV_PORT", "BROKER_PORT", "DLEDGER_PORT"):
        del fast_try.env[name]
    assert fast_try.leader()
    fast_try("kill-leader")
    assert "Stopped:" in fast_try("stop").stdout


def test_other_commands_use_the_virtual_environment_of_start(
    fast_try: FastTry, tmp_path: Path
) -> None:
    """No environment is created in the copy of the checkout."""
    copy = copy_of_the_tree(tmp_path / "copy")
    fast_try.script = copy / "fast-try.sh"
    fast_try.env["LEDGERMQ_VENV"] = os.environ.get("LEDGERMQ_VENV") or str(ROOT / ".venv")
    fast_try("start")
    del fast_try.env["LEDGERMQ_VENV"]
    assert fast_try.leader()
    fast_try("kill-leader")
    fast_try("start")
    assert fast_try.leader()
    assert not (copy / ".venv").exists()


def test_runs_two_clusters_side_by_side(fast_try: FastTry, tmp_path: Path) -> None:
    other = FastTry(tmp_path / "other", EXTRA_CONF="defaultTopicQueueNums=3")
    try:
        fast_try("start")
        shown = other("start", "two-groups").stdout
        for group in ("RaftNode00", "RaftNode01"):
            ids = re.findall(rf"^RaftCluster +{group} +(\d) ", shown, re.MULTILINE)
            assert len(ids) == 3, shown
        assert len(other.status()) == 7
        assert "RaftNode01-" in other("kill-leader", "RaftNode01").stdout
        conf = (other.store / "conf" / "broker-RaftNode01-n0.conf").read_text()
        assert conf.endswith("\ndefaultTopicQueueNums=3\n")
        assert [role for role, _ in fast_try.status().values()].count("leader") == 1
    finally:
        other("clean", "--yes")
    assert not other.store.exists()
    assert len(fast_try.processes()) == 4


def test_names_the_process_of_a_port_in_use(fast_try: FastTry) -> None:
    port = int(fast_try.env["BROKER_PORT"]) + 10
    with socket.create_server(("127.0.0.1", port)):
        said = fast_try("start", code=4).stderr
    assert f"port {port} (n1) by pid {os.getpid()} (" in said
    assert "BROKER_PORT" in said
    assert fast_try.processes() == []


def outgoing_connection(to: tuple[str, int]) -> socket.socket:
    """Connect from a port that no other connection uses; the next two ports are free as well."""
    while True:
        client = socket.create_connection(to, source_address=("127.0.0.1", 0))
        port = client.getsockname()[1]
        if port < 65_000 and all(is_bindable(port + i) for i in (1, 2)):
            return client
        client.close()


def is_bindable(port: int) -> bool:
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True


def test_waits_for_the_port_of_an_outgoing_connection(fast_try: FastTry) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        client = outgoing_connection(server.getsockname())
        fast_try.env["DLEDGER_PORT"] = str(client.getsockname()[1])
        # Linger 0 closes with a reset, so that the port is free immediately.
        client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        hang_up = threading.Timer(1.5, client.close)
        hang_up.start()
        fast_try("start")
        hang_up.join()


@pytest.mark.parametrize("begun", ["run/lock", "conf/broker-n0.conf", "run/n2.pid"])
def test_ctrl_c_ends_all_started_processes(fast_try: FastTry, begun: str) -> None:
    starting = subprocess.Popen(
        ["sh", str(fast_try.script), "start"],
        env=fast_try.env,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        start_new_session=True,
    )
    wait_until((fast_try.store / begun).exists, what=begun)
    # A terminal sends SIGINT to the whole foreground process group.
    os.killpg(starting.pid, signal.SIGINT)
    said = starting.communicate(timeout=60)[0]
    assert starting.returncode == 130, said
    assert "Traceback" not in said
    assert fast_try.processes() == []
    assert list((fast_try.store / "run").glob("*.pid")) == []


def test_cluster_survives_its_terminal(fast_try: FastTry) -> None:
    pid, terminal = pty.fork()
    if pid == 0:
        os.execve("/bin/sh", ["sh", str(fast_try.script), "start"], fast_try.env)
    shown = b""
    while b"kill-leader" not in shown:
        shown += os.read(terminal, 4096)
    os.close(terminal)
    os.waitpid(pid, 0)
    assert len(fast_try.processes()) == 4
    assert fast_try.leader()


def test_clean_asks_before_removing_everything(fast_try: FastTry) -> None:
    fast_try("start")
    fast_try("stop")
    assert "Nothing removed" in fast_try("clean", code=1).stderr
    assert (fast_try.store / "node00").is_dir()
    fast_try("clean", "--yes")
    assert not fast_try.store.exists()


def test_clean_refuses_a_store_in_use(fast_try: FastTry, tmp_path: Path) -> None:
    fast_try("start", "single")
    # The same folder with another spelling.
    (tmp_path / "link").symlink_to(fast_try.store.parent)
    fast_try.env["STORE_ROOT"] = f"{tmp_path}/link//./{fast_try.store.name}"
    assert [role for role, _ in fast_try.status().values()] != ["down", "down"]
    fast_try("stop")
    assert fast_try.processes() == []
    (found,) = fast_try.store.rglob("broker-a*.conf")
    own = tmp_path / "own.conf"
    own.write_text(found.read_text())
    by_hand = subprocess.Popen(
        [sys.executable, "-m", "ledgermq.broker", "-c", str(own)],
        cwd=ROOT, stdout=subprocess.PIPE, text=True,
    )  # fmt: skip
    try:
        read_line(by_hand, "boot success")
        assert "Nothing removed" in fast_try("clean", "--yes", code=1).stderr
        assert fast_try.store.is_dir()
    finally:
        by_hand.terminate()
        by_hand.communicate(timeout=20)
    assert by_hand.returncode == 0
    fast_try("clean", "--yes")
    assert not fast_try.store.exists()


def test_ignores_a_host_that_is_not_an_address(fast_try: FastTry) -> None:
    """Some shells export HOST with the name of the machine."""
    fast_try.env["HOST"] = "x86_64-conda-linux-gnu"
    done = fast_try("start", "single")
    assert "HOST=x86_64-conda-linux-gnu is not an IP address" in done.stdout + done.stderr


def test_shows_the_error_of_a_node_that_cannot_start(fast_try: FastTry) -> None:
    fast_try.env["EXTRA_CONF"] = "flushDiskType=SOMETIMES"
    said = fast_try("start", code=1).stderr
    assert "flushDiskType" in said
    assert "SOMETIMES" in said
    assert fast_try.processes() == []


@pytest.fixture
def open_folder() -> Iterator[Path]:
    """A folder that every user may enter; pytest's own belong to one user."""
    with tempfile.TemporaryDirectory(prefix="ledgermq-") as name:
        Path(name).chmod(0o755)
        yield Path(name)


def test_fresh_copy_works_for_an_ordinary_user(open_folder: Path) -> None:
    """Without git, in a path with spaces and Chinese characters, with a new virtual environment."""
    home = open_folder / "我的 文件"
    home.mkdir()
    root = copy_of_the_tree(home / "ledger mq")
    become: tuple[str, ...] = ()
    if os.geteuid() == 0:
        become = ("setpriv", "--reuid=65534", "--regid=65534", "--clear-groups")
        for path in (home, *home.rglob("*")):
            os.chown(path, 65534, 65534, follow_symlinks=False)
    cluster = FastTry(home / "存储 1", root, HOME=str(home), LEDGERMQ_VENV="")
    try:
        shown = cluster("start", before=become)
        assert "Installing ledgermq" in shown.stderr
        assert len(re.findall(r"^RaftCluster ", shown.stdout, re.MULTILINE)) == 3
        assert (root / ".venv" / "pyvenv.cfg").is_file()
        assert "Stopped:" in cluster("stop", before=become).stdout
    finally:
        cluster.kill_rest()

"""The drills of fast-try.sh on one cluster: faults by hand, beside `load`."""

import json
import os
import re
import signal
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from ledgermq.local.toxiproxy.api import Api, Link
from tests.drill.fast_try import FastTry
from tests.support import wait_until
from tests.support.output import read_line
from tests.support.toxiproxy import path_with_toxiproxy

pytestmark = pytest.mark.slow

EFFECT = r"(?m)^(\S+) leads term \d+\. No send was acknowledged for ([\d.]+) s\. All \d+ ack"


@pytest.fixture
def drills(fast_try: FastTry, tmp_path: Path) -> FastTry:
    fast_try.env["PATH"] = path_with_toxiproxy(tmp_path)
    return fast_try


@contextmanager
def started(drills: FastTry, *words: str) -> Iterator[subprocess.Popen[str]]:
    command = ["sh", str(drills.script), *words]
    with subprocess.Popen(command, env=drills.env, stdout=subprocess.PIPE, text=True) as program:
        try:
            yield program
        finally:
            program.kill()


@contextmanager
def beside_load(drills: FastTry) -> Iterator[None]:
    with started(drills, "load") as load:
        wait_until(lambda: re.match("acknowledged [1-9]", read_line(load)), 30, "the first sends")
        yield
        load.send_signal(signal.SIGINT)
        said, _ = load.communicate(timeout=60)
    assert re.search(r"acknowledged ([\d,]+), received \1, .* lost 0\nNothing is lost.\n$", said)
    assert load.returncode == 0


def rows(drills: FastTry, code: int = 0) -> dict[str, dict]:
    return {row["node"]: row for row in json.loads(drills("status", "--json", code=code).stdout)}


def test_the_drills_of_the_readme_lose_nothing(drills: FastTry) -> None:
    assert re.search(r"(?m)^n\d leads term \d+; n\d and n\d follow", drills("start").stdout)
    conf = drills.store / "conf" / "broker-n1.conf"
    conf.write_text(conf.read_text() + "# mine\nmaxMessageSize=100000\n")
    with beside_load(drills):
        assert "It leads term" in drills("kill-leader").stdout
        assert re.search(
            r"n\d is down.\nFirst: .* start\n", drills("partition", "n0", code=1).stderr
        )
        drills("start")

        [led] = [name for name, row in rows(drills).items() if row["role"] == "leader"]
        said = drills("partition", "leader").stdout
        assert ("restarting" in said, f"Cut {led} off" in said) == (True, True), said
        old, (new, pause_s) = re.search(r"Cut (n\d) off", said)[1], re.search(EFFECT, said).groups()
        assert (new != old, 0.5 < float(pause_s) < 10) == (True, True), said
        assert conf.read_text().endswith("# mine\nmaxMessageSize=100000\n")
        wait_until(lambda: rows(drills)[old]["role"] == "candidate", 10, "a candidate")
        now = rows(drills)
        assert now[old]["fault"].startswith("cut off from")
        assert now[old]["committed"] < now[old]["last"] < now[new]["committed"]
        assert "are cut already" in drills("partition", old).stdout
        assert re.search(rf"{old} follows {new}. It dropped \d+ entr", drills("heal").stdout)

        said = drills("latency", "leader", "100ms").stdout
        assert 200 <= int(re.search(r"A send takes (\d+) ms", said)[1]) < 600, said
        drills("heal")  # a slow leader soon hands over, and its links would then slow the next one
        said = drills("latency", "leader", "60s").stdout
        assert re.search(r"No send was .* A send takes 1?\d?\d ms", said), said
        drills("heal")
        paused = re.match(r"Paused (n\d)", said := drills("pause", "leader").stdout)[1]
        assert re.search(EFFECT, said)
        said = drills("kill", "follower").stdout
        assert re.search(rf"no majority.*{paused} is paused.*\nTo repair it: .* heal, then", said)
        assert f"Resumed {paused}." in drills("resume", "leader").stdout
        assert re.search(r"n\d is down. To start it", drills("heal").stdout)
        drills("start")
    drills("pause", "n0")
    drills("stop")
    assert drills.processes() == []
    assert "toxiproxy" not in drills("start").stdout
    assert "toxiproxy" not in rows(drills)


def test_two_groups_and_a_toxiproxy_that_dies(drills: FastTry) -> None:
    port = re.search(r"toxiproxy: http://127.0.0.1:(\d+)", drills("start", "--toxiproxy").stdout)[1]
    drills("start", "two-groups")
    link = Link(Api(int(port)), "RaftNode01-n0-RaftNode01-n1", "", "")
    link.add_toxic("mine", "latency", "upstream", {"latency": 1})
    with beside_load(drills):
        said = drills("partition", "leader", "--group", "RaftNode01").stdout
        assert "restarting" not in said
        new, pause_s = re.search(EFFECT, said).groups()
        assert (new.startswith("RaftNode01-"), float(pause_s) > 0.5) == (True, True), said
        assert not any(rows(drills)[name]["fault"] for name in ("n0", "n1", "n2"))
        assert "Your own change stays" in drills("heal").stdout
        assert [toxic["name"] for toxic in link.call("GET", "toxics")] == ["mine"]
        link.call("DELETE")
        assert "restart toxiproxy" in drills("partition", "RaftNode01-n0", code=1).stderr

        os.kill(rows(drills)["toxiproxy"]["pid"], signal.SIGKILL)
        wait_until(lambda: len(drills.processes()) == 7, 10, "the end of toxiproxy")
        assert "toxiproxy is down" in drills("status", code=5).stderr
        assert "toxiproxy is down" in drills("latency", "n0", "1s", code=1).stderr
        with socket.create_server(("127.0.0.1", int(port))):
            assert f"Taken: port {port}" in drills("start", "two-groups", code=4).stderr
        drills("start", "two-groups")
        assert re.search(EFFECT, drills("partition", "leader").stdout)
        drills("heal")


def test_an_interrupted_partition_is_continued(drills: FastTry) -> None:
    drills("start")
    before = drills.status()
    with started(drills, "partition", "leader") as first:
        assert "restarting" in read_line(first)
        pids = {before[name][1] for name in ("n0", "n1", "n2")}
        wait_until(lambda: not pids <= {*drills.processes()}, 30, "the first restart")
        first.send_signal(signal.SIGINT)
        assert first.wait(60) == 130
    assert not any(row["fault"] for row in rows(drills).values())
    drills("kill", "namesrv")
    assert "do not pass through toxiproxy" in drills("start").stdout
    said = drills("partition", "leader").stdout
    assert re.search(r"restarting n\d( and n\d)? one by one", said)
    assert re.search(EFFECT, said)


def test_no_partition_is_faked(drills: FastTry) -> None:
    drills("start")
    conf = drills.store / "conf" / "broker-n2.conf"
    conf.write_text(re.sub(r"n0-127.0.0.1", "n0-localhost", text := conf.read_text()))
    before = drills.status()
    assert "has its own dLegerPeers" in drills("partition", "n0", code=1).stderr
    assert "No node is called" in drills("partition", "n7", code=2).stderr
    assert drills.status() == before
    conf.write_text(text)

    drills("start", "--toxiproxy")
    follower = next(name for name, (role, _) in drills.status().items() if "follower" in role)
    drills.admin("removePeer", "-b", "RaftNode00", "-i", follower, "--yes")
    assert "holds the addresses of its members" in drills("partition", "leader", code=1).stderr
    drills("stop")
    drills("start")
    drills.send("still works")


def test_of_two_starts_both_wait_for_a_leader(drills: FastTry) -> None:
    with started(drills, "start") as one, started(drills, "start") as other:
        said = sorted(program.communicate(timeout=120)[0] for program in (one, other))
    assert (one.returncode, other.returncode) == (0, 0)
    assert said[1].startswith("It is already running")
    assert re.search(r"(?m)^n\d +leader ", said[1])


def test_a_second_cluster_gets_a_command_with_free_ports(drills: FastTry, tmp_path: Path) -> None:
    drills("start")
    second = FastTry(tmp_path / "second")
    second.env = drills.env | {"STORE_ROOT": str(second.store)}
    said = second("start", code=4).stderr
    assert said.count("Taken:") == 1
    try:
        command = said.rpartition("These are free: ")[2]
        subprocess.run(["sh", "-c", command], env=second.env, check=True, timeout=120)
        assert second.leader()
    finally:
        second.kill_rest()

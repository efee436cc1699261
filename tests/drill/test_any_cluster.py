"""`drill`, `load` and `createProfile` on a cluster that they know only by a profile."""

import json
import os
import re
import shlex
import signal
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path

import pytest

import ledgermq
from ledgermq import sync, testing
from ledgermq.client.profile import Profile, read_profile
from ledgermq.local import Cluster, on_free_ports
from tests.support import wait_until
from tests.support.certificates import Authority
from tests.support.output import read_line
from tests.support.users import ROOT, USER_KEYS

pytestmark = pytest.mark.slow

LEDGERMQ = [sys.executable, "-c", "from ledgermq.local.cli import main; main()"]
MQADMIN = [sys.executable, "-m", "ledgermq.admin.mqadmin"]
TASKS = """
import ledgermq.celery, celery
app = celery.Celery(broker="ledgermq://")
app.send_task("add", queue="Tasks")
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Two broker groups with users and TLS; `operator.profile` is beside its folder."""
    folder = tmp_path_factory.mktemp("secured")
    tls = "".join(f"{key}={value}\n" for key, value in Authority(folder).keys().items())
    (folder / "tls").write_text(tls)
    users = "\n".join(f"{key}={value}" for key, value in USER_KEYS.items())
    settings = on_free_ports(folder / "store", "two-groups", users)
    values = {"namesrvAddr": settings.name_server, "accessKey": ROOT.access_key}
    values |= {"secretKey": ROOT.secret_key, "tls.enable": "true"}
    values["tls.client.trustCertPath"] = str(folder / "ca.pem")
    Profile(folder / "operator.profile", values).write()
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("LEDGERMQ_TLS_FILE", str(folder / "tls"))
        patch.setenv("LEDGERMQ_KEY_FILE", str(folder / "operator.profile"))
        running = Cluster(replace(settings, tls_file=str(folder / "tls")))
        running.start()
    yield running
    running.stop()


@pytest.fixture(autouse=True)
def profile(cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    path = cluster.settings.folder.with_name("operator.profile")
    monkeypatch.setenv("LEDGERMQ_PROFILE", str(path))
    monkeypatch.setenv("STORE_ROOT", str(tmp_path / "nothing"))
    monkeypatch.chdir(tmp_path)
    return path


def run(*words: str, code: int = 0, answer: str = "", **env: str) -> subprocess.CompletedProcess:
    done = subprocess.run(
        words, input=answer, env=os.environ | env, capture_output=True, text=True, timeout=200,
        check=False,
    )  # fmt: skip
    assert done.returncode == code, done.stdout + done.stderr
    return done


def drill(*words: str, code: int = 0) -> dict:
    done = run(*LEDGERMQ, "drill", "-b", "RaftNode00", "--yes", "--json", *words, code=code)
    return json.loads(done.stdout)


@contextmanager
def started(*words: str) -> Iterator[subprocess.Popen[str]]:
    with subprocess.Popen([*LEDGERMQ, *words], stdout=subprocess.PIPE, text=True) as program:
        try:
            yield program
        finally:
            program.kill()


def signal_leader(cluster: Cluster, name: str) -> str:
    return f"kill -s {name} $(cat {shlex.quote(str(cluster.settings.run))}/{{node}}.pid)"


def leftovers() -> list[str]:
    with sync.Admin() as admin:
        return [name for name in (*admin.topics(), *admin.groups()) if "ledgermq-" in name]


async def test_one_program_uses_two_clusters_with_different_users(profile, tmp_path, monkeypatch):
    """The variables name the first cluster; the second one has another user, and no TLS."""
    keys = {"accessKey": "other", "secretKey": "another-secret"}
    users = "\n".join(f"{key}={value}" for key, value in USER_KEYS.items())
    users = users.replace(ROOT.secret_key, keys["secretKey"])
    users = users.replace(f'"{ROOT.access_key}"', f'"{keys["accessKey"]}"')
    settings = on_free_ports(tmp_path / "second", "single", users)
    Profile(second := tmp_path / "b.profile", {"namesrvAddr": settings.name_server} | keys).write()
    with ExitStack() as stack:
        with monkeypatch.context() as patch:
            patch.setenv("LEDGERMQ_KEY_FILE", str(second))
            stack.enter_context(Cluster(settings))
        monkeypatch.setenv("NAMESRV_ADDR", read_profile(profile).name_servers)
        monkeypatch.setenv("LEDGERMQ_KEY_FILE", str(profile))
        for path in (profile, second):
            with sync.Admin(profile=path) as admin:
                admin.create_topic("Bridge", queues=1)
        with sync.Producer("shop") as producer:
            producer.send("Bridge", "order 1")
        async with (
            ledgermq.SimpleConsumer("bridge", "Bridge", profile=profile) as source,
            ledgermq.Producer("bridge", profile=second) as target,
        ):
            [message] = await source.receive(timeout=30)
            await target.send("Bridge", message.body + b" copied")
        with sync.Reader(profile=second) as reader:
            [queue] = reader.queues("Bridge")
            assert [m.body for m in reader.read(queue, 0).messages] == [b"order 1 copied"]
        stranger = {"access_key": ROOT.access_key, "secret_key": ROOT.secret_key}
        with (
            pytest.raises(ledgermq.LedgerMQError, match=ROOT.access_key),
            sync.Producer("shop", profile=second, **stranger) as producer,
        ):
            producer.send("Bridge", "refused")


def test_a_hand_over_passes_and_leaves_nothing():
    """The load runs for 2 s before the fault, and an election until then cancels the drill.

    The drill watches for 3 s more after all members have caught up.
    """
    done = run(*LEDGERMQ, "drill", "-b", "RaftNode01", "--max-pause", "20s", answer="y\n")
    assert re.search(r"(?s)Cluster RaftCluster .*RaftNode01.* leads term .*Go on\?", done.stderr)
    assert re.search(r"(?s)lost +0\n.*Python client.*Verdict: passed", done.stdout)
    assert "Passed</h1>" in Path("drill-report/report.html").read_text()
    assert not leftovers()


def test_the_other_group_does_not_hide_a_pause(cluster):
    fault, repair = signal_leader(cluster, "STOP"), signal_leader(cluster, "CONT")
    result = drill("--fault", fault, "--repair", repair, "--max-pause", "200ms", code=1)
    assert [reason.split()[0] for reason in result["reasons"]] == ["sends", "deliveries"]
    assert result["new_term"] > result["old_term"]
    assert (result["lost"], bool(result["caught_up_s"])) == (0, True)


def test_a_fault_that_misses_is_not_tested():
    """The verdict is "not tested" if the old leader still works 10 s after the command."""
    result = drill(
        "--fault", "echo missed; false", "--repair", "touch done", "--timeout=6s", code=6
    )
    assert (result["verdict"], Path("done").exists()) == ("not tested", True)
    assert "exit code 1" in result["warnings"][0]


def test_a_leader_that_stays_down_fails_this_drill_and_prevents_the_next(cluster):
    result = drill("--fault", signal_leader(cluster, "KILL"), "--timeout=6s", code=1)
    try:
        assert (result["caught_up_s"], "is down" in result["reasons"][0]) == (None, True)
        refused = run(*LEDGERMQ, "drill", "-b", "RaftNode00", "--yes", "--fault=touch x", code=1)
        assert f"{result['old_leader']} is down" in refused.stderr
        assert not Path("x").exists()
    finally:
        cluster.start()
    assert not leftovers()


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_an_interrupt_runs_the_repair(number):
    """The repair also runs after a timeout, SIGTERM or an error, and ignores Ctrl-C."""
    words = "--fault", "touch begun; sleep 100", "--repair", "sleep 0.5; echo {host} >repaired"
    with started("drill", "-b", "RaftNode01", "--yes", *words) as program:
        wait_until(Path("begun").exists, 60, "the fault")
        program.send_signal(number)
        assert program.wait(60) == 130
    assert (Path("repaired").read_text(), leftovers()) == ("127.0.0.1\n", [])


@pytest.mark.parametrize(
    ("words", "code", "expected"),
    [
        ("drill --yes", 2, "RaftNode00, RaftNode01"),
        ("drill -b RaftNode01 --fault true", 1, "give --yes"),
        ("drill --repair true", 2, "needs no repair"),
        ("drill --max-pause 3x", 2, "as in 3 or 3s"),
        ("status", 5, "groupStatus"),
        ("kill-leader", 5, "needs a local cluster"),
    ],
)
def test_refusals(words, code, expected):
    done = run(*LEDGERMQ, *words.split(), code=code)
    assert (done.stdout, expected in done.stderr) == ("", True), done.stderr


def test_two_loads_do_not_take_each_others_messages():
    with started("load") as first, started("load") as second:
        for load in (first, second):
            wait_until(lambda load=load: re.search("received [1-9]", read_line(load)), 60, "a load")
        for load in (first, second):
            load.send_signal(signal.SIGINT)
            assert load.communicate(timeout=60)[0].endswith("lost 0\nNothing is lost.\n")
    assert not leftovers()


def test_a_programs_user_has_only_its_rights(profile):
    create = *MQADMIN, "createProfile", "-u", "shop", "-g", "stock", "-t"
    first = json.loads(run(*create, "Orders", "--json").stdout)
    own = {"LEDGERMQ_PROFILE": str(profile.with_name("shop.profile"))}
    run(*MQADMIN, "sendMessage", "-t", "Orders", "-p", "1", **own)
    assert (
        "no permission"
        in run(*MQADMIN, "sendMessage", "-t", "Bills", "-p", "1", code=1, **own).stderr
    )
    assert "operator's keys" in run(*LEDGERMQ, "drill", "-b", "RaftNode01", code=1, **own).stderr
    assert "Cannot create" in run(*LEDGERMQ, "load", code=1, **own).stderr
    assert first["secretKey"] in run(*create, "Bill*").stdout
    run(*MQADMIN, "sendMessage", "-t", "Bills", "-p", "1", **own)
    assert "exists already" in run(*create, "Orders", "-o", "second", code=1).stderr
    assert not Path("second").exists()


def test_the_dashboard_uses_the_profile(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    direct = urllib.request.ProxyHandler({})
    browser = urllib.request.build_opener(direct, urllib.request.HTTPCookieProcessor())
    with started("dashboard", "--port", "0") as dashboard:
        [url] = re.findall(r"http://\S+", read_line(dashboard))

        def page() -> str:
            with browser.open(url, timeout=30) as response:
                return response.read().decode()

        wait_until(lambda: re.search(r"6\s*/\s*6", re.sub("<[^>]*>", "", page())), 30, "all nodes")


def test_celery_uses_the_profile():
    pytest.importorskip("celery")
    run(sys.executable, "-c", TASKS)
    with sync.Admin() as admin:
        assert sum(admin.offsets("Tasks").values()) == 1


def test_a_test_cluster_hides_the_profile_from_older_clients_too(profile, monkeypatch):
    early = sync.Producer("shop")
    with testing.cluster() as own, monkeypatch.context() as patch:
        patch.setenv("NAMESRV_ADDR", own.nameserver)
        with early, sync.Producer("shop") as late:
            assert [each.send("Tested", "1").queue.topic for each in (early, late)] == [
                "Tested"
            ] * 2
    assert os.environ["LEDGERMQ_PROFILE"] == str(profile)
    with sync.Admin() as admin:
        assert "Tested" not in admin.topics()

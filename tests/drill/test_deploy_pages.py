"""The commands of docs/by-hand.md and later pages, on hosts with systemd."""

import re
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.drill.fast_try import ROOT, copy_of_the_tree
from tests.drill.hosts import Host, Lan, missing, run
from tests.support import wait_until
from tests.unit.docs.blocks import blocks_of

pytestmark = [
    pytest.mark.slow,
    # pip installs the package seven times.
    pytest.mark.timeout(1500),
    pytest.mark.skipif(bool(missing()), reason=missing()),
]

BY_HAND = "by-hand.md"
# The heading at which that page turns from a new cluster to its changes.
CHANGES = "## Upgrade"
MQADMIN = "/opt/ledgermq/bin/mqadmin"
FIRST, SECOND, LOST, NEW = (f"192.168.0.{n}" for n in (11, 12, 13, 14))
PROMETHEUS = "deploy/prometheus/prometheus.yml"
FLOATING = "192.168.0.100"
NAME_SERVERS = f"{FIRST}:9876;{SECOND}:9876;{NEW}:9876"
ADDRESS = re.compile(r"192\.168\.0\.\d+")
# The first line of a block that is typed on certain machines.
ON_MACHINES = re.compile(r"# on .+\n")


@pytest.fixture(scope="module")
def lan(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lan]:
    """Hosts with a checkout in /srv/ledgermq, and with the packages that pip wants."""
    folder = tmp_path_factory.mktemp("lan")
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    wanted = project["project"]["dependencies"] + project["build-system"]["requires"]
    extras = project["project"]["optional-dependencies"]
    wanted += extras["dashboard"] + extras["s3"]
    wheels = folder / "wheels"
    pip = [sys.executable, "-m", "pip", "download", "--quiet", "--only-binary=:all:"]
    subprocess.run([*pip, "-d", wheels, *wanted], check=True, timeout=300)

    def prepare(root: Path) -> None:
        copy_of_the_tree(root / "srv" / "ledgermq")
        shutil.copytree(wheels, root / "wheels")

    env = {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": "/wheels", "HATCH_BUILD_NO_HOOKS": "true"}
    opened = Lan(folder, env, prepare)
    yield opened
    opened.close()


def type_page(lan: Lan, page: str, start: str = "", end: str = "") -> list[str]:
    """Type the blocks that begin with "# on" and machines; return what each printed.

    One that looks at the group or changes it waits until the group has a leader.
    """
    shown = []
    for block in blocks_of(ROOT / "docs" / page, start, end):
        machines = ON_MACHINES.match(block.text)
        if not machines:
            continue
        do_what_the_text_says(lan, block.text)
        for address in ADDRESS.findall(machines[0]):
            host = lan.host(address)
            if "clusterList" in block.text or "-b RaftNode00" in block.text:
                wait_until(lambda host=host: leader_at(host), 60, "a leader")
            shown.append(host.type(block.text, f"{page}:{block.line} on {address}"))
    return shown


def do_what_the_text_says(lan: Lan, next_block: str) -> None:
    """Do what the page has a reader do by other means before that block."""
    if "replacePeer" in next_block:
        lan.host(LOST).power_off()
        blocks = (block.text for block in blocks_of(ROOT / "docs" / BY_HAND))
        lan.host(NEW).type(next(text for text in blocks if "useradd" in text), "the installation")
    if "restoreStore" in next_block:
        first = lan.host(FIRST)
        assert "ledgermq-backup.timer" in first.type("systemctl list-timers", "the timer")
        first.type("sleep 1; systemctl start ledgermq-backup", "the second night")
        _, newest = sorted((first.root / "backup").glob("RaftNode00-n0-*"))
        newest.rename(first.root / "backup/chosen")
        for address in (SECOND, NEW):
            run("cp", "-a", first.root / "backup", lan.host(address).root)


def leader_at(host: Host) -> str:
    """The address of the group's leader, "" if there is none."""
    shown = host.type(f"{MQADMIN} clusterList -n '{NAME_SERVERS}' 2>&1 || true", "clusterList")
    rows = re.findall(r"RaftNode00 +0 +(\S+):", shown)
    return rows[0] if rows else ""


def check_floating_ip(lan: Lan) -> None:
    """The sandboxed leader takes the address, and systemd removes it when the leader is killed."""

    def holders() -> list[str]:
        show = f"ip address show to {FLOATING}"
        return [a for a in (FIRST, SECOND, LOST) if lan.host(a).type(show, "the floating IP")]

    first = lan.host(FIRST)
    wait_until(lambda: holders() == [leader_at(first)], 60, "the floating IP at the leader")
    [killed] = holders()
    unit = "ledgermq-broker@broker"
    # The stop prevents a restart, whose broker would remove the address itself.
    lan.host(killed).type(f"systemctl kill -s KILL {unit}; systemctl stop {unit}", "kill")
    assert killed not in holders()
    wait_until(lambda: holders() == [leader_at(first)], 60, "the floating IP at the next leader")
    ready = "until /opt/ledgermq/bin/ledgermq ready; do sleep 1; done"
    lan.host(killed).type(f"systemctl start {unit}; {ready}", "start")


def check_monitoring(host: Host) -> None:
    """The dashboard and the three-machine targets of prometheus.yml respond."""
    targets = re.findall(r"192\.168\.0\.\d+:\d+", (ROOT / PROMETHEUS).read_text())
    assert len(targets) == 8
    pages = {f"{target}/metrics": "process_cpu_seconds_total" for target in targets}
    get = "import sys, urllib.request as r; print(r.urlopen(sys.argv[1], timeout=10).read())"
    for url, text in (pages | {"127.0.0.1:8080/": "RaftNode00"}).items():
        command = f"/opt/ledgermq/bin/python -c '{get}' http://{url} 2>&1 || true"
        wait_until(lambda c=command, text=text: text in host.type(c, "monitoring"), 60, url)


def test_from_the_installation_to_a_restored_backup(lan: Lan) -> None:
    assert any("BODY: Hello group" in text for text in type_page(lan, BY_HAND, end=CHANGES))

    first = lan.host(FIRST)
    check_monitoring(first)
    check_floating_ip(lan)
    leader = wait_until(lambda: leader_at(first), 60, "a leader")
    lan.host(leader).power_off()
    other = next(lan.host(a) for a in (FIRST, LOST) if a != leader)
    wait_until(lambda: leader_at(other) not in {"", leader}, 60, "another leader")
    lan.host(leader).power_on()
    ready = "until /opt/ledgermq/bin/ledgermq ready; do sleep 1; done"
    assert "mqbroker 127.0.0.1:10911 is ready" in lan.host(leader).type(ready, "back")

    type_page(lan, BY_HAND, start=CHANGES)
    type_page(lan, "backup.md")
    wait_until(lambda: leader_at(first), 60, "a leader of the restored group")
    assert f"{leader_at(first)}:10911" in first.type(f"{MQADMIN} groupStatus -b RaftNode00", "end")
    assert "BODY: Hello group" in first.type(f"{MQADMIN} consumeMessage -t TopicTest", "end")

    # The brokers have restarted since the replacement, and still register at the new name server.
    ask = f"{MQADMIN} clusterList -n {NEW}:9876 2>&1 || true"
    wait_until(lambda: first.type(ask, "end").count(":10911 ") == 3, 60, "three brokers")

"""A console's calls with Java's admin client, beside producers and through a killed leader."""

import subprocess
from functools import partial
from pathlib import Path

import pytest

from tests.interop import jvm
from tests.interop.group_address.conftest import available, start
from tests.interop.java_client import DefaultJavaClient, mqadmin
from tests.interop.traffic import QUEUES

__all__ = ["start"]

pytestmark = [pytest.mark.interop, pytest.mark.chaos]


def pages(version, home, topic, *name_servers):
    """Return the lines of Pages.java for each name server, as dictionaries."""
    argv = ["java", *jvm.QUICK_FLAGS, *jvm.isolation(home)]
    argv += ["-cp", jvm.class_path(version, "rocketmq-tools"), Path(__file__).parent / "Pages.java"]
    argv += [topic, "key7", *name_servers]
    done = subprocess.run(argv, check=False, capture_output=True, text=True, env=jvm.environment())
    assert done.returncode == 0, done.stderr
    rows = [line.split()[1:] for line in done.stdout.splitlines() if line.startswith("= ")]
    return [{name: value for at, name, value in rows if at == one} for one in name_servers]


@pytest.mark.parametrize("group_address", ["1", "0"], ids=["group-address", "write-aliases"])
@pytest.mark.parametrize(("version", "java"), [("4.9.5", "java4"), ("5.3.3", "java5")])
def test_pages_and_producers_survive_a_killed_leader(
    start, tmp_path, monkeypatch, group_address, version, java
):
    monkeypatch.setenv("GROUP_ADDRESS", group_address)
    cluster, traffic = start()
    available(partial(DefaultJavaClient, version), "", tmp_path)
    ordinary, group = cluster.settings.name_server, f"{java}-push"
    show = partial(pages, version, tmp_path, traffic.topic, cluster.tools_address())
    traffic.start(group, f"{java}-send")
    traffic.settle()
    show()
    cluster.kill_leader()
    traffic.wait_steady()

    [at_tools] = show()

    assert at_tools == {"RaftNode00": str(QUEUES), group: "CONSUMED"}
    assert traffic.writers[f"{java}-send"].errors == []
    [settings] = mqadmin(version, ordinary, tmp_path, f"getConsumerConfig -g {group}")
    assert settings.count("RaftNode00") == 1

"""The load and the checks of `apply`, on a local cluster."""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from ledgermq import sync
from ledgermq.base.errors import LedgerMQError
from ledgermq.deploy.apply import watch
from ledgermq.local import Cluster, on_free_ports
from tests.support import wait_until

pytestmark = pytest.mark.thorough

GROUP = "RaftNode00"


@pytest.fixture
def address(tmp_path, monkeypatch) -> Iterator[str]:
    for name in "_groups", "_loads", "_writable":
        monkeypatch.setattr(watch, name, {})
    with Cluster(on_free_ports(tmp_path)) as cluster:
        watch.use([cluster.settings.name_server])
        try:
            yield cluster.settings.name_server
        finally:
            watch.close()


def mqadmin(address: str, words: str) -> None:
    command = [Path(sys.executable).with_name("mqadmin"), *words.split(), "-n", address]
    subprocess.run(command, check=True, timeout=60)


def test_a_route_must_stay_writable_if_it_was(address):
    """`apply` lets the first broker with new settings lead for a trial, and checks its route."""
    assert watch.start_loads([GROUP], [address], 30) == ""
    mqadmin(address, "updateBrokerConfig -c RaftCluster -k brokerPermission -v 4")
    wait_until(lambda: "no longer writable" in watch.flow_problem(2), 40, "the closed route")
    assert "no longer writable" in watch.finish(2)[GROUP].reasons[0]
    assert watch.start_loads([GROUP], [address], 30) == ""
    assert watch.flow_problem(30) == ""


def test_the_leader_names_the_members(address):
    members = watch.look(GROUP).members
    assert list(members) == ["n0", "n1", "n2"]
    assert len({at for at in members.values() if at.startswith("127.0.0.1:")}) == 3


def test_the_load_runs_without_a_list_of_topics(address):
    mqadmin(address, "updateNamesrvConfig -k enableAllTopicList -v false")
    with sync.Admin(address) as admin, pytest.raises(LedgerMQError):
        admin.topics()
    assert watch.start_loads([GROUP], [address], 30) == ""

"""The last release serves the carried messages on both sides of a lost one."""

from pathlib import Path

import pytest

from ledgermq.remoting.message import decode_records
from tests.interop.test_parcels_beside_release import (
    BODIES,
    NEW,
    SMALL,
    has_backlog,
    on_small_disks,
    store_backlog,
    turn_over,
)
from tests.interop.test_upgrade import launcher  # noqa: F401
from tests.support.cluster import Launcher, Node, ask
from tests.support.masters import Masters
from tests.support.releases import PEERS
from tests.support.requests import pull_request

pytestmark = [pytest.mark.interop, pytest.mark.timeout(300)]

LOST = 20


def served(node: Node) -> list[bytes]:
    found, offset = [], 1
    while (reply := ask(node.address, pull_request("T", offset))).code != 19:
        assert reply.code in (0, 20, 21), reply.remark
        found += (message.body for message in decode_records(reply.body))
        offset = int(reply.ext["nextBeginOffset"])
    return found


@pytest.mark.parametrize("launcher", PEERS, indirect=True)
def test_as_a_slave_and_after_a_rollback(tmp_path: Path, launcher: Launcher) -> None:  # noqa: F811
    names = "broker-a", "broker-a-s"
    cluster = Masters(tmp_path, names, conf="2m-2s-async", extra_conf=SMALL, launcher=launcher)
    master, slave = cluster.nodes
    with on_small_disks(cluster):
        cluster.launcher = NEW
        cluster.restart(master)
        store_backlog(master)
        assert has_backlog(slave)
        with min(master.folder.glob("store/commitlog/0*")).open("r+b") as file:
            file.seek(file.read().index(BODIES[LOST]) + 100)
            file.write(b"!")
        turn_over(master, slave)
        assert served(master) == served(slave) == BODIES[1:LOST] + BODIES[LOST + 1 :]
        cluster.launcher = launcher
        cluster.restart(master)
        turn_over(master, slave)
        assert served(master) == served(slave) == BODIES[1:LOST] + BODIES[LOST + 1 :]

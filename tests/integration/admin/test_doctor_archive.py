"""The findings of `mqadmin doctor` about archives."""

from pathlib import Path

import pytest

import ledgermq.broker.archive.access_check  # noqa: F401 (before `using` replaces its import)
from ledgermq.admin.commands.doctor.archive import findings
from ledgermq.client.admin.status import BrokerStatus
from tests.support.archives import ARCHIVED, uploaded, using
from tests.support.brokers import Brokers
from tests.support.memory_store import MemoryStore

from .conftest import mqadmin

SETTINGS = {"objectStoreBucket": "a", "tieredStoreGroupCommitTimeout": "30000"}
BEHIND = {"archiveBehindSeconds": "20", "archiveBehindBytes": "99", "archiveGaps": "0"}
LEADER, FOLLOWER = SETTINGS | BEHIND | {"dLegerSelfId": "n0"}, SETTINGS | {"dLegerSelfId": "n1"}


@pytest.mark.parametrize(
    ("leader", "follower", "evidence"),
    [
        ({}, FOLLOWER, []),
        ({}, {"dLegerSelfId": "n1"}, ["no archive at n1"]),
        ({"objectStoreBucket": "b"}, FOLLOWER, ["objectStoreBucket is 'b' at n0, 'a' at n1"]),
        ({"archiveBehindSeconds": "61"}, FOLLOWER, ["61 s and 99 bytes behind the log"]),
        ({"archiveProblem": "down"}, FOLLOWER, ["20 s and 99 bytes behind the log: down"]),
        ({"archiveGaps": "2", "archiveGapBytes": "7"}, FOLLOWER, ["gaps: 2, 7 bytes"]),
    ],
)
def test_findings(leader: dict[str, str], follower: dict[str, str], evidence: list[str]) -> None:
    nodes = {0: BrokerStatus(LEADER | leader), 1: BrokerStatus(follower)}
    assert [f.evidence for f in findings("g", nodes, {})] == evidence


async def test_node_tries_its_store_when_doctor_asks(tmp_path: Path) -> None:
    with using(store := MemoryStore()):
        async with Brokers(tmp_path, name_servers=1, **ARCHIVED) as group:
            doctor = ("doctor", "-n", await group.name_server())
            await uploaded(group)
            assert "cannot use" not in (await mqadmin(*doctor)).out
            assert not [name for name in store.objects if "/check/" in name]
            store.denied = {"delete"}
            done = await mqadmin(*doctor)
    assert done.code == 1
    assert "Evidence: memory:: cannot delete: delete is denied" in done.out

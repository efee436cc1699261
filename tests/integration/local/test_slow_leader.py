"""`ledgermq slow-leader` sends to real brokers; tests/drill has the whole drill."""

import pytest

from ledgermq import sync
from ledgermq.local.cluster import FIRST_GROUP
from ledgermq.local.cluster.temporary import temporary_cluster
from ledgermq.local.commands import slow_leader


@pytest.mark.thorough
def test_the_drill_creates_no_topic(monkeypatch: pytest.MonkeyPatch) -> None:
    """A user who may only send could not create one."""
    monkeypatch.setattr(slow_leader, "_drill", lambda *_: None)
    with temporary_cluster() as cluster, sync.Admin(cluster.settings.name_server) as admin:
        before = admin.topics()
        slow_leader.run(cluster, FIRST_GROUP, print)
        assert admin.topics() == before

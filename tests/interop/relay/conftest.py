"""A cluster of `ledgermq start` with a relay, and without a group address."""

from dataclasses import replace

import pytest

from ledgermq import local
from tests.support.ports import reserve_port


@pytest.fixture
def relayed(tmp_path):
    """Yield the cluster, and the relay's address."""
    port, settings = reserve_port(-2, 2), local.on_free_ports(tmp_path / "cluster")
    with local.Cluster(replace(settings, relay_port=port, group_address=False)) as cluster:
        yield cluster, f"{settings.host}:{port}"

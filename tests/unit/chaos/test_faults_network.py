"""Which links a network fault affects."""

from random import Random
from unittest.mock import Mock

from ledgermq.local.chaos.catalogue import faults_network
from ledgermq.local.cluster.layout import GROUP
from tests.support import until


async def test_the_group_address_is_slow_until_another_node_leads() -> None:
    field, shared, own = Mock(names=["n0", "n1"]), Mock(), Mock()
    field.between = lambda _, others: [shared if GROUP in others else own]
    field.leader.return_value = field.wait_for_leader()
    with faults_network.faults.KINDS["slow links of the leader"].bring(field, Random(1)):
        await until(lambda: field.leader.called)
        assert (shared.add_toxic.called, shared.destroy_toxic.called) == (True, False)
        field.leader.return_value = Mock()
        await until(lambda: shared.destroy_toxic.called)
        assert not own.destroy_toxic.called

"""The status keys about a node's recent past, and the outages that they give."""

from pathlib import Path

from ledgermq.base.clock import mono_ms
from ledgermq.broker.group.recent import recent_state
from ledgermq.client.admin.status import BrokerStatus
from ledgermq.dashboard.outages import Outages
from tests.support import until
from tests.support.brokers import Brokers


async def test_status_has_peers_terms_and_leaders(tmp_path: Path) -> None:
    async with Brokers(tmp_path, nodes=3) as group:
        await group.create_topic("T")
        first = await group.leader()
        await until(lambda: len(first.log.heard_ms) == 2, what="both followers")
        begin_ms = mono_ms()  # the outage begins with the last commit
        await group.send("T")
        status = BrokerStatus(recent_state(first.log))
        peers = {i: f"{m.host}:{m[1]}" for i, m in first.log.members.now.items()}
        del peers[first.log.core.self_id]
        assert status.reached_at == peers
        assert status.heard_ms is not None
        assert status.heard_ms.keys() == peers.keys()
        assert (status.dropped_entries, status.drops) == (0, [])

        old_term = first.log.core.term
        await group.crash(first.config.dleger_self_id)
        second = await group.leader()
        await until(lambda: second.node.ready, what="a ready leader")
        real_ms = mono_ms() - begin_ms
        status = BrokerStatus(second.replica.node_state())
        assert status.terms == {old_term: 0, status.term: second.log.core.term_first_index}
        outages = Outages()
        for app in group.apps.values():
            outages.add(BrokerStatus(app.replica.node_state()), mono_ms(), mono_ms())
        newest = outages.recoveries()[0]
        assert (newest.leader, newest.term) == (status.node, status.term)
        assert newest.length_ms is not None
        assert newest.length_ms <= real_ms + 300

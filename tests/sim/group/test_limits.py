"""Faults that only small size limits reveal: whole replicas, step by step."""

import pytest

from ledgermq.dledger import snapshot_transfer
from ledgermq.dledger.raft.messages import InstallSnapshotReply, Message
from tests.sim.world import S

from .test_member_changes import calm_group, wipe


def test_snapshot_arrives_although_a_request_for_a_piece_is_lost(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(snapshot_transfer, "PIECE_BYTES", 300)
    with calm_group(snapshot_s=1.0) as calm:
        calm.send([b"%d" % n * 10_000 for n in range(10)])
        calm.wait(1 * S)
        calm.work.retain()
        calm.wait(3 * S)
        follower, requests = calm.followers[0], []
        wipe(follower)
        follower.start()
        peers = follower.replica.log._peers
        send = peers.send

        def lose_first_request(peer: str, message: Message) -> None:
            if isinstance(message, InstallSnapshotReply):
                requests.append(message.received_bytes)
                if len(requests) == 1:
                    return
            send(peer, message)

        peers.send = lose_first_request
        calm.run.converge()
        assert requests[:4] == [300, 300, 600, 900]

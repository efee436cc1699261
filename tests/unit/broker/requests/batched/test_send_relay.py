"""A follower forwards the sends of one read together."""

from collections.abc import AsyncIterator
from pathlib import Path
from typing import NamedTuple

import pytest

from ledgermq.remoting.codes import ResponseCode
from ledgermq.remoting.message.batch import BatchItem
from tests.support import until
from tests.support.brokers import Brokers, behind_its_commits, pull_all

from .clients import Served
from .frames import batch, forwarded, plain


class Linked(NamedTuple):
    """A group with the topic T, and a follower that is connected to the leader."""

    group: Brokers
    follower: Served


@pytest.fixture
async def linked(tmp_path: Path) -> AsyncIterator[Linked]:
    async with Brokers(tmp_path, nodes=3) as group:
        await group.create_topic("T", 2)
        follower = (await group.followers())[0]
        await group.send("T", app=follower)
        yield Linked(group, Served(follower))


def numbered(n: int, client: str = "") -> bytes:
    return plain(b"%d" % n, {"opaque": n}, e="1", i=f"UNIQ_KEY\x01{client}{n}\x02")


async def test_each_client_gets_its_own_responses(linked: Linked) -> None:
    group, follower = linked
    a, b = follower.client(), follower.client()
    b.remote = "10.4.5.6:7"
    rejected = plain(b="T", e="5", top={"opaque": 1})
    two = batch(BatchItem(0, b"b1", b""), BatchItem(0, b"b2", b""), e="1", i="")
    assert a.offer(numbered(0, "a"), rejected, numbered(2, "a")) == 3
    assert b.offer(numbered(0, "b"), two) == 2
    assert {(r.opaque, r.code, r.ext.get("transactionId")) for r in await a.responses(3)} == {
        (0, 0, "a0"), (1, ResponseCode.INVALID_PARAMETER, None), (2, 0, "a2"),
    }  # fmt: skip
    assert [(r.opaque, r.ext["queueOffset"]) for r in await b.responses(2)] == [(0, "2"), (9, "3")]
    assert [(m.body, m.born_host) for m in await pull_all(group, "T", 1)] == [
        (b"0", a.remote), (b"2", a.remote), (b"0", b.remote), (b"b1", b.remote), (b"b2", b.remote),
    ]  # fmt: skip
    assert not follower.app.gate.busy

    # These would close the shared connection to the leader, loop, or expect no response.
    left = [plain(z={}), plain(top={"version": 2**31}), plain()[:40], forwarded(plain())]
    left += [plain(top={"flag": 2}), plain(top={"code": 11}), plain(bytes(2 << 20))]
    left += [plain(top={"remark": 5})]
    for n, data in enumerate(left):
        assert a.offer(numbered(n, "c"), data, numbered(n, "d")) == 1


@pytest.mark.thorough
async def test_the_next_leader_stores_unacknowledged_sends_once(linked: Linked) -> None:
    group, follower = linked
    leader, client = await group.leader(), follower.client()
    with behind_its_commits(leader):
        assert client.offer(*map(numbered, range(5))) == 5
        await until(lambda: leader.node.pending_count == 5)
        await until(lambda: follower.app.log.ledger.end_index == leader.log.ledger.end_index)
        await group.crash(leader.config.dleger_self_id)
    responses = await client.responses(5)
    assert sorted((r.opaque, r.code, r.ext["queueOffset"]) for r in responses) == [
        (n, 0, str(n)) for n in range(5)
    ]
    assert [m.body for m in await pull_all(group, "T", 1)] == [b"%d" % n for n in range(5)]
    assert not follower.app.gate.busy

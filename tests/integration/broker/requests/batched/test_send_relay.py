"""A follower forwards the sends of one read together."""

import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, NamedTuple, cast

import pytest
from hypothesis import example, given

from ledgermq.broker.gate import send_relay
from ledgermq.broker.gate.forwarded_sends import ForwardedSends, Origin
from ledgermq.broker.state.service import Event
from ledgermq.compiled import PAIRS
from ledgermq.remoting import frame
from ledgermq.remoting.codes import ResponseCode
from ledgermq.remoting.message.batch import BatchItem
from tests.support import until
from tests.support.brokers import Brokers, behind_its_commits, pull_all
from tests.support.fuzz import fuzzing, mutated

from .clients import Served, running
from .frames import SENDS, batch, forwarded, plain, v2, whole


class Linked(NamedTuple):
    """A group with the topic T, and a follower that is connected to the leader."""

    group: Brokers
    follower: Served


PURE = next((pair.pure for pair in PAIRS if pair.twin is ForwardedSends), ForwardedSends)
BUILDS = [
    pytest.param(PURE, id="pure"),
    pytest.param(ForwardedSends, id="compiled", marks=pytest.mark.compiled),
]


@pytest.fixture(params=BUILDS)
async def linked(
    tmp_path: Path, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[Linked]:
    monkeypatch.setattr(send_relay, "ForwardedSends", request.param)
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


@pytest.mark.parametrize("examples", [20, pytest.param(600, marks=pytest.mark.thorough)])
@pytest.mark.parametrize("build", BUILDS)
def test_only_the_opaque_and_the_added_fields_change(build: Any, examples: int) -> None:
    origin, added = Origin(cast(Any, "client"), 0), {"lmqHop": "1", "lmqClient": "[::1]:5"}
    sends, taken = build(), []

    @fuzzing(examples)
    @given(SENDS | mutated(SENDS))
    @example(plain(top={"opaque": -(2**31) + 1}))
    @example(whole(json.dumps({"code": 310, "opaque": 1234567890, "extFields": v2()}).encode()))
    def each(data: bytes) -> None:
        written, opaques = sends.add(origin, [data], added)
        if opaques:
            taken.append(data)
            old, [new] = frame.decode(data), frame.CommandDecoder().feed(written)
            assert (new.code, new.flag, new.version) == (old.code, 0, old.version)
            assert ([new.opaque], new.ext, new.body) == (opaques, old.ext | added, old.body)
            ok = whole(b'{"code":0,"extFields":{},"opaque":%d,"flag":1}' % new.opaque, b"")
            for other in (ok + b"body", ok.replace(b":0,", b":1,"), ok[:-9], ok[:9]):
                assert sends.complete([other], 0) == ({}, [])
            responses, completed = sends.complete([b"", ok, ok], 1)
            [response] = frame.CommandDecoder().feed(b"".join(responses["client"]))
            assert (response.code, response.opaque, completed) == (0, old.opaque, opaques)
        assert (len(sends), sends.size) == (0, 0)

    each()
    assert len(taken) >= 2


async def test_a_held_send_is_dropped_if_its_follower_has_disconnected(tmp_path: Path) -> None:
    async with running("group", tmp_path) as served:
        lost, connected = served.client(), served.client()
        served.app.node.service.on(Event.HANDS_OVER)
        lost.write(forwarded(numbered(0)), forwarded(plain(e="1", top={"flag": 2})))
        connected.write(forwarded(numbered(1)))
        lost.connection_lost(None)
        served.app.node.service.on(Event.KEEPS)
        served.app.gate.release()
        # Only the one-way send is stored before it.
        assert [(r.code, r.ext["queueOffset"]) for r in await connected.responses()] == [(0, "1")]

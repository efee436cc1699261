"""A push consumer keeps its keys and queues when it continues at another mqproxy."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from ledgermq.broker.delivery.invisible import GroupQueue
from ledgermq.remoting.acl.credentials import Credentials
from ledgermq.remoting.acl.rules import Rule
from ledgermq.remoting.message import PropertyName, join_properties
from tests.integration.proxy.test_keys import FIFO, fill, received
from tests.integration.proxy.test_settling import OK, popped, renewals
from tests.integration.proxy.test_users import OPEN_BROKERS, PROXY, change, set_up
from tests.support import until
from tests.support.requests import group_request, send_request
from tests.support.users import SHOP, create_user, put_rules
from tests.unit.proxy.endpoint import Endpoint
from tests.unit.proxy.test_accounts import headers

QUEUE = GroupQueue("GT", "T", 0)
KEYED = join_properties({PropertyName.SHARDING_KEY: "a"})
PUSH = {"auto_renew": True, "wait_ms": 0}


@asynccontextmanager
async def after_a_kill(tmp_path, text, *, by_key=True, **config):
    """Yield a new mqproxy, and the messages that client c1 has received from a killed one."""
    async with Endpoint(tmp_path, config=config) as one, one.other_proxy() as other:
        await (fill(one, "") if by_key else one.create("T", "FIFO", ordered=True))
        held = []
        for word in text.split():
            await one.send("T", word.encode(), kind=FIFO, message_group=word[0])
            if by_key:  # each pop has its own time
                held += await one.receive("T", **PUSH)
                await asyncio.sleep(0.002)
        held += await one.receive("T", **PUSH)
        await renewed(one)
        renewals(one).remove_all()
        yield other, held


async def renewed(endpoint) -> None:
    clients = [client for client in endpoint.app._clients.all() if client.group]
    await until(lambda: not any(client.inherited._tasks for client in clients), what="the renewals")


async def ends(endpoint) -> dict[str, int]:
    """Return when the lease of each key ends; that of a whole queue has the key "*"."""
    service = await popped(endpoint)
    table = service.keys.table(QUEUE)
    leases = {k: row.lease for k, row in table.rows.items()} if table else {}
    leases["*"] = service._leases.get(QUEUE)
    return {key: lease.visible_ms for key, lease in leases.items() if lease}


async def renewed_by(endpoint, call) -> str:
    """Return the keys whose leases a call has renewed."""
    before = await ends(endpoint)
    await asyncio.sleep(0.005)
    await call
    await renewed(endpoint)
    after = await ends(endpoint)
    return " ".join(key for key in sorted(before) if after.get(key, 0) > before[key])


def assignment(endpoint, **more):
    return endpoint.ask("QueryAssignment", topic={"name": "T"}, group={"name": "GT"}, **more)


@pytest.mark.parametrize(("by_key", "keys"), [(True, "a b"), (False, "*")])
@pytest.mark.parametrize("first_call", [assignment, lambda at: at.receive("T", **PUSH)])
async def test_the_first_call_renews_the_leases(tmp_path, by_key, keys, first_call):
    async with after_a_kill(tmp_path, "a1 b1", by_key=by_key) as (other, _):
        assert await renewed_by(other, assignment(other, client="c2")) == ""
        assert await renewed_by(other, first_call(other)) == keys
        assert await renewed_by(other, first_call(other)) == ""


@pytest.mark.parametrize("settle", ["AckMessage", "ForwardMessageToDeadLetterQueue"])
async def test_a_settlement_renews_only_later_pops(tmp_path, settle):
    """The consumer has passed `a`, so its response or its ack may be lost."""
    async with after_a_kill(tmp_path, "a1 b1 c1 d1") as (other, held):
        await renewed_by(other, assignment(other))
        assert await renewed_by(other, other.about(settle, "T", held[1])) == "c d"


@pytest.mark.parametrize("by_key", [True, False])
async def test_a_renewal_postpones_no_retry_and_shortens_no_lease(tmp_path, by_key):
    for name, duration in {"retry": {"seconds": 1}, "long": {"seconds": 99}}.items():
        async with after_a_kill(tmp_path / name, "a1", by_key=by_key) as (other, (got,)):
            fields = {"invisible_duration": duration, "suspend": name == "long"}
            await other.about("ChangeInvisibleDuration", "T", got, **fields)
            before = await ends(other)
            await renewed_by(other, assignment(other))
            assert await ends(other) == before


@pytest.mark.thorough
@pytest.mark.parametrize("by_key", [True, False])
async def test_a_backlog_of_several_leases_gets_no_second_holder(tmp_path, by_key):
    text, lease = "a1 b1 c1 d1 e1 f1 g1 h1 i1 j1 k1 l1", {"default_invisible_time_mills": 2000}
    async with after_a_kill(tmp_path, text, by_key=by_key, **lease) as (other, held):
        await assignment(other)
        for got in held[:-1]:  # the last response or ack is lost
            await asyncio.sleep(0.4)
            assert await received(other, client="c2", **PUSH) == ""
            assert (await other.about("AckMessage", "T", got)).status.code == OK
        assert await received(other, client="c2", auto_renew=True, wait_ms=5000) == "l1"


@pytest.mark.thorough
@pytest.mark.parametrize("by_key", [True, False])
async def test_holders_and_renewals_survive_a_restart_of_the_broker(tmp_path, by_key):
    async with after_a_kill(tmp_path, "a1", by_key=by_key) as (other, _):
        for _ in range(2):
            before = await ends(other)
            await other.group.crash()
            await other.group.start()
            await (await popped(other)).ready()
            assert await ends(other) == before
            async with other.other_proxy() as third:
                assert await renewed_by(third, assignment(third))


async def test_another_user_with_the_same_client_id_renews_nothing(tmp_path):
    stranger = Credentials("other", "other-password")
    async with Endpoint(tmp_path, config=PROXY, **OPEN_BROKERS) as one, one.other_proxy() as other:
        await set_up(one)
        rules = put_rules("other", Rule("Topic:U", ["Pub"]))
        await change(one, create_user(stranger), rules, group_request("GT", "+order.by=key"))
        await one.group.ask(await one.group.leader(), send_request("T", b"x", properties=KEYED))
        assert await one.receive("T", headers=headers(SHOP), **PUSH)
        await renewed(one)
        assert await renewed_by(other, assignment(other, headers=headers(stranger))) == ""
        assert await renewed_by(other, assignment(other, headers=headers(SHOP)))

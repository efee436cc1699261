"""Operators see crashing messages and stuck keys, and rates that count each message once."""

import pytest

from ledgermq import Admin, AdminError
from ledgermq.remoting.bodies.heartbeat import ConsumerData, HeartbeatData, SubscriptionData
from ledgermq.remoting.bodies.pop import StuckKeyList
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from tests.integration.broker.delivery.test_failed_deliveries import (
    CRASH,
    FAILURE,
    KINDS,
    PUSH,
    RETURN,
    SHUTDOWN,
    deliver,
)
from tests.integration.broker.health.test_watch import QUICK, finding
from tests.support import until
from tests.support.pops import started

SLOWER = [pytest.param(kind, marks=pytest.mark.thorough) for kind in ("run", "queue", "key")]


@pytest.mark.parametrize("kind", ["push", *SLOWER])
async def test_health_names_a_crashing_message(tmp_path, kind: str) -> None:
    attributes, pop = KINDS[kind]

    async def is_quiet() -> bool:
        watch = (await keys.group.leader()).requests.groups.watch
        await watch._survey()
        return all(found.kind != "crash_loop" for found in (await admin.health("CG")).findings)

    async with (
        started(tmp_path, attributes, **QUICK) as keys,
        Admin(await keys.group.name_server()) as admin,
    ):
        if kind != "queue":  # an older message that waits for its retry must not hide it
            await keys.send("b1")
            for delay_ms in (0, 60_000):
                await keys.ack(await keys.pop("b1", **pop), "b1", invisibleTime=delay_ms)
        await keys.send("a1", UNIQ_KEY="HUGE")
        for end in (CRASH, CRASH, SHUTDOWN, SHUTDOWN, RETURN, RETURN):
            await deliver(keys, pop, end)
        assert await is_quiet()
        await deliver(keys, pop, CRASH)
        held = await keys.pop("a1", **pop)
        found = await finding(admin, "CG", "crash_loop")
        assert (found.message_id, "3 times in a row" in found.detail) == ("HUGE", True)
        await keys.ack(held, "a1")
        await until(is_quiet)


async def test_stuck_keys_are_listed_and_skipped(tmp_path) -> None:
    async with (
        started(tmp_path, name_servers=1) as keys,
        Admin(await keys.group.name_server()) as admin,
    ):
        await keys.send("a1", UNIQ_KEY="FIRST")
        await keys.send("a2 b1 c1 d1")
        reply = await keys.pop("a1 b1 c1 d1", **PUSH, lmqPerKey=1)
        assert await admin.stuck_keys("CG") == []
        await keys.ack(reply, "a1", invisibleTime=0, **FAILURE)
        await keys.ack(reply, "b1", invisibleTime=0, **CRASH)
        await keys.ack(reply, "c1", invisibleTime=0, **RETURN)
        await keys.pop("a1 b1 c1", **PUSH, lmqPerKey=1)
        found = {s.key: (s.waiting, s.failures, s.error) for s in await admin.stuck_keys("CG")}
        crashed = "its consumer has crashed or lost its lease once"
        assert found == {"a": (2, 1, "KeyError: 7"), "b": (1, 0, crashed)}

        async def has_route() -> bool:
            return "T" in await admin.topics()

        await until(has_route)
        assert await admin.skip_key("CG", "T", "a", offset=0) == "FIRST"
        with pytest.raises(AdminError, match="does not wait for the message at offset 0"):
            await admin.skip_key("CG", "T", "a", offset=0)
        await keys.pop("a2")
        (letter,) = await until(lambda: admin.dead_letters("CG"))
        assert letter.error == "an operator has skipped it; its last error: KeyError: 7"
        assert [stuck.key for stuck in await admin.stuck_keys("CG")] == ["b"]

        # The redelivered letter has the same key and offset, but in the retry topic.
        await admin.redeliver(letter)
        await keys.ack(await keys.pop("a1", **PUSH), "a1", invisibleTime=60_000, **FAILURE)
        with pytest.raises(AdminError, match="does not wait for the message at offset 0"):
            await admin.skip_key("CG", "T", "a", offset=0)
        (again,) = (stuck for stuck in await admin.stuck_keys("CG") if stuck.key == "a")
        assert await admin.skip_key("CG", again.topic, "a", offset=again.offset) == again.message_id


@pytest.mark.thorough
async def test_a_new_leader_lists_failed_and_hanging_keys(tmp_path) -> None:
    async with started(tmp_path, nodes=3, **QUICK) as keys:
        await keys.send("a1 b1")
        await keys.ack(await keys.pop("a1 b1", **PUSH), "a1", invisibleTime=60_000, **FAILURE)
        await keys.fail_over()

        async def has_both() -> bool:
            reply = await keys.ask(request(RequestCode.GET_STUCK_KEYS, {"group": "CG"}))
            found = [(s.key, s.failures, s.error) for s in StuckKeyList.decode(reply.body).keys]
            return found == [("a", 1, "KeyError: 7"), ("b", 0, "")]

        await until(has_both)


async def test_the_brokers_rate_counts_no_notes_or_copies(tmp_path) -> None:
    async with started(tmp_path, "") as keys:
        await keys.send("a1", TIMER_DELAY_MS="20")
        await deliver(keys, PUSH, FAILURE)
        await keys.ack(await keys.pop("a1"), "a1")
        stats = (await keys.group.leader()).stats
        assert stats.items()["msgPutTotalTodayNow"] == "1"
        assert stats.growth("BROKER_PUT_NUMS", "")[0][0] == 1


@pytest.mark.thorough
@pytest.mark.parametrize("kind", ["pulls", "has never committed", "receives"])
async def test_members_that_no_survey_sees(tmp_path, kind: str) -> None:
    async with (
        started(tmp_path, "", **QUICK) as keys,
        Admin(await keys.group.name_server()) as admin,
    ):
        await keys.send("a1", UNIQ_KEY="HUGE")
        leader = await keys.group.leader()
        if kind == "pulls":
            leader.node.commit_offset("CG", "T", 0, 0)
            await finding(admin, "CG", "no_members")
        for _ in range(3 if kind == "receives" else 0):
            await deliver(keys, {}, None)
        member = ConsumerData(group_name="CG", subscription_data_set=[SubscriptionData(topic="T")])
        data, clients = (
            HeartbeatData(client_id="c", consumer_data_set=[member]),
            leader.requests.clients,
        )

        async def crash() -> list[str]:
            clients.heartbeat("link", data, address="", language="JAVA", version=0, now_ms=0)
            leader.requests.groups.manager.connection_closed("link")
            return [
                f.message_id for f in (await admin.health("CG")).findings if f.kind == "crash_loop"
            ]

        assert await until(crash) == ["HUGE"]

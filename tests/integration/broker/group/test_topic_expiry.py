"""Topics with `reserve.time` at real brokers."""

import shutil
from pathlib import Path

import pytest

from ledgermq.base.clock import wall_ms
from ledgermq.broker.app import BrokerApp
from ledgermq.broker.retention.cleaning.age_clock import AgeClock
from ledgermq.remoting.bodies.registration import TopicConfig
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from ledgermq.remoting.message import decode_records
from tests.support import until
from tests.support.brokers import Brokers, pull_all
from tests.support.pops import ack_request, pop_request
from tests.support.requests import pull_request, send_request, topic_request
from tests.support.standalone import StandaloneBroker

QUICK = {"clean_resource_interval_ms": 5}


class Hour:
    """Lets an hour pass for the age of messages."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.rounds = self.expired_ms = 0
        monkeypatch.setattr(AgeClock, "expired_ms", self._expired_ms)

    def _expired_ms(self, hours: int) -> int:
        self.rounds += hours == 1
        return self.expired_ms if hours == 1 else 0

    async def passes(self) -> None:
        """The messages sent so far are an hour old; later ones are new."""
        self.expired_ms = wall_ms()
        await until(lambda: wall_ms() > self.expired_ms, what="the next millisecond")

    async def whole_round(self) -> None:
        wanted = self.rounds + 2
        await until(lambda: self.rounds >= wanted, what="a round of expiry")


@pytest.fixture
def hour(monkeypatch: pytest.MonkeyPatch) -> Hour:
    return Hour(monkeypatch)


async def put(group: Brokers, name: str, attributes: str, count: int = 0) -> None:
    reply = await group.ask(await group.leader(), topic_request(name, 1, attributes=attributes))
    assert reply.code == 0, reply.remark
    for _ in range(count):
        await group.send(name)


def first(app: BrokerApp, topic: str = "T") -> int:
    return app.engine.reader.min_offset(topic, 0)


async def test_topic_loses_its_old_messages_and_its_neighbours_keep_theirs(
    tmp_path: Path, hour: Hour
) -> None:
    async with Brokers(tmp_path, **QUICK) as group:
        app = await group.leader()
        await put(group, "Default", "+reserve.time=-1", 2)
        await put(group, "Longer", "+reserve.time=2", 2)
        await put(group, "T", "+reserve.time=1", 2)
        await group.ask(app, send_request("T", properties="KEYS\x01k\x02"))
        old = (await pull_all(group, "T"))[-1]
        by_id = request(RequestCode.VIEW_MESSAGE_BY_ID, {"offset": str(old.physical_offset)})
        fields = {"topic": "T", "key": "k", "maxNum": "9", "beginTimestamp": "0"}
        fields["endTimestamp"] = str(1 << 62)
        assert (await group.ask(app, request(RequestCode.QUERY_MESSAGE, fields))).code == 0
        await hour.passes()
        await group.send("T", b"new")
        await until(lambda: first(app) == 3, what="the expiry")
        assert (first(app, "Default"), first(app, "Longer")) == (0, 0)
        moved = await group.ask(app, pull_request("T", 0))
        assert (moved.code, moved.ext["nextBeginOffset"]) == (21, "3")
        assert "has expired in topic T" in ((await group.ask(app, by_id)).remark or "")
        assert (await group.ask(app, request(RequestCode.QUERY_MESSAGE, fields))).code == 22
        popped = await group.ask(app, pop_request())
        assert [m.body for m in decode_records(popped.body)] == [b"new"]


@pytest.mark.thorough
async def test_expiry_outlasts_failover_restart_and_rebuild(tmp_path: Path, hour: Hour) -> None:
    async with Brokers(tmp_path, nodes=3, **QUICK) as group:
        await group.followers()
        await put(group, "T", "+reserve.time=1", 25)
        await hour.passes()
        await until(lambda: all(first(a) == 25 for a in group.apps.values()), what="the expiry")
        await put(group, "T", "-reserve.time")
        await group.crash("n0")
        await group.stop("n1")
        await group.stop("n2")
        shutil.rmtree(group.config("n2").consume_queue_dir, ignore_errors=True)
        for name in group.peers:
            await group.start(name)
        assert await group.send("T") == 25
        await until(
            lambda: all(a.engine.reader.max_offset("T", 0) == 26 for a in group.apps.values()),
            what="the message at all nodes",
        )
        assert [first(app) for app in group.apps.values()] == [25, 25, 25]


@pytest.mark.thorough
@pytest.mark.parametrize("order", ["true", "false"])
async def test_popped_messages_expire_after_their_ack(
    tmp_path: Path, hour: Hour, order: str
) -> None:
    async with Brokers(tmp_path, **QUICK) as group:
        app = await group.leader()
        await put(group, "T", "+reserve.time=1", 5)
        popped = await group.ask(app, pop_request(maxMsgNums=2, order=order))
        await hour.passes()
        for message, then_first in zip(decode_records(popped.body), (1, 5), strict=True):
            await hour.whole_round()
            assert (await group.ask(app, ack_request(popped, message))).code == 0
            await hour.whole_round()
            assert first(app) == then_first


@pytest.mark.thorough
async def test_unread_messages_that_are_kept_do_not_expire(tmp_path: Path, hour: Hour) -> None:
    async with Brokers(tmp_path, **QUICK) as group:
        app = await group.leader()
        await put(group, "T", "+reserve.time=1,+keep.unread.for=CG", 5)
        await hour.passes()
        await hour.whole_round()
        assert first(app) == 0
        popped = await group.ask(app, pop_request(maxMsgNums=1))
        await group.ask(app, ack_request(popped, decode_records(popped.body)[0]))
        await hour.whole_round()
        assert first(app) == 1


@pytest.mark.thorough
async def test_attribute_from_an_older_release_expires_nothing_until_it_is_set_again(
    tmp_path: Path, hour: Hour, caplog: pytest.LogCaptureFixture
) -> None:
    async with Brokers(tmp_path, **QUICK) as group:
        node = (await group.leader()).node
        for name, value in (("T", "1"), ("Odd", "soon"), ("Long", "9999")):
            await node.put_topic(TopicConfig(topic_name=name, attributes={"reserve.time": value}))
            await put(group, name, "", 2)
        await put(group, "Timed", "+reserve.time=1")
        await group.stop()
        app = await group.start()
        await hour.passes()
        await hour.whole_round()
        assert first(app) == 0
        assert "which has no effect: T, Long. To apply it" in caplog.text
        await put(group, "T", "+reserve.time=1")
        await until(lambda: first(app) == 2, what="the expiry")
        assert app.replica.node_state()["ignoredReserveTimes"] == "Long"


@pytest.mark.thorough
async def test_impossible_times_are_rejected_with_the_next_step(tmp_path: Path) -> None:
    async with Brokers(tmp_path) as group:
        app = await group.leader()
        for value, says in (
            ("73", "after 72 hours. Raise fileReservedTime, or configure an archive"),
            *((bad, "use whole hours") for bad in ("1.5", "1h", "-2", "", "٣", "9" * 5000)),
        ):
            reply = await group.ask(app, topic_request("T", 1, attributes=f"+reserve.time={value}"))
            assert (reply.code, says in (reply.remark or "")) == (29, True), reply.remark
        assert "T" not in app.metadata.topics
        await put(group, "T", "+reserve.time=72")


async def test_standalone_broker_rejects_a_retention_time(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path) as broker:
        reply = await broker.ask(topic_request("T", 1, attributes="+reserve.time=1"))
        assert reply.code == 29
        assert "use a broker group" in (reply.remark or "")
        assert (await broker.ask(topic_request("T", 1, attributes="+reserve.time=-1"))).code == 0

"""Single sends: cases that cannot be reached through `Producer`."""

import asyncio

import pytest

from ledgermq.client.errors import (
    BackgroundFailure,
    BrokerRefused,
    ClientClosed,
    NoLeader,
    SendTimeout,
    TopicNotFound,
)
from ledgermq.client.producer import delivery as delivery_module
from ledgermq.client.producer.delivery import Delivery, Sender, Stored, deliver
from ledgermq.client.result import MessageQueue
from ledgermq.client.routing.instance import Instance
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import request
from ledgermq.remoting.frame import EncodedRequest, encode
from ledgermq.remoting.headers.send import SendMessageRequestV2
from tests.support import until

SEND = RequestCode.SEND_MESSAGE_V2


@pytest.fixture
async def sender(trio):
    instance = Instance("test", trio.nameserver)
    await instance.start()
    yield Sender(instance)
    await instance.close()


def build(queue: MessageQueue, _mark: int, _may_create: bool, _again: bool):
    header = SendMessageRequestV2(
        producer_group="pg",
        topic=queue.topic,
        default_topic="TBW102",
        default_topic_queue_nums=4,
        queue_id=queue.queue_id,
        sys_flag=0,
        born_timestamp=0,
        flag=0,
    )
    command = request(SEND, header.to_ext(), b"x")
    return EncodedRequest(command.opaque, command.code, encode(command))


class Begun:
    """A delivery that has been started, and its outcomes."""

    def __init__(self, sender, topic="T", timeout_ms=3000, queue=None, make=build):
        self.outcomes = []
        self.delivery = Delivery(sender, topic, make, timeout_ms, self.outcomes.append, queue)
        self.delivery.start()

    async def outcome(self):
        await until(lambda: self.outcomes, what="an outcome")
        (only,) = self.outcomes
        return only


async def test_only_the_first_send_creates_a_task(sender):
    spawned = []
    spawn = sender.instance.spawn

    def watch(job, work):
        if job != "heartbeats":
            spawned.append(job)
        return spawn(job, work)

    sender.instance.spawn = watch
    assert isinstance(await Begun(sender).outcome(), Stored)
    assert spawned == ["send"]
    assert isinstance(await Begun(sender).outcome(), Stored)
    assert spawned == ["send"]


async def test_settled_send_is_not_in_flight(sender):
    begun = Begun(sender)
    assert sender.in_flight_sends == {begun.delivery}
    await begun.outcome()
    assert not sender.in_flight_sends


async def test_ignores_outcomes_after_the_first(sender):
    begun = Begun(sender)
    first = await begun.outcome()
    begun.delivery.settle(TopicNotFound("T", "late"))
    assert begun.outcomes == [first]


async def test_abandoned_send_reports_no_outcome(sender, trio):
    await Begun(sender).outcome()
    begun = Begun(sender)
    begun.delivery.abandon()
    await Begun(sender).outcome()
    await until(lambda: trio.broker.count(SEND) == 3)
    assert begun.outcomes == []
    assert not sender.in_flight_sends


async def test_send_abandoned_before_connecting_is_not_written(sender, trio):
    begun = Begun(sender)
    begun.delivery.abandon()
    await until(lambda: not [j for j in sender.instance._jobs if "send" in j.get_name()])
    assert trio.broker.count(SEND) == 0
    assert begun.outcomes == []


async def test_send_abandoned_while_connecting_is_not_written(sender, trio):
    transport = sender.instance.transport
    opened = transport.connect
    begun = None

    async def slow(address, timeout_ms):
        connection = await opened(address, timeout_ms)
        begun.delivery.abandon()
        return connection

    transport.connect = slow
    begun = Begun(sender)
    await until(lambda: not sender.in_flight_sends)
    await until(lambda: not [j for j in sender.instance._jobs if "send" in j.get_name()])
    assert trio.broker.count(SEND) == 0


async def test_send_abandoned_while_waiting_for_a_leader_ends(sender, trio):
    await trio.kill_leader("RaftNode00")
    begun = Begun(sender)
    await until(lambda: sender.instance.routes._polls)
    begun.delivery.abandon()
    trio.elect(trio.nodes["RaftNode00"][1])
    await until(lambda: not [j for j in sender.instance._jobs if "send" in j.get_name()])
    assert begun.outcomes == []


async def test_abandoned_send_ignores_a_lost_connection(sender, trio):
    await Begun(sender).outcome()
    trio.broker.silent.add(SEND)
    begun = Begun(sender)
    await until(lambda: trio.broker.count(SEND) == 2)
    begun.delivery.abandon()
    await trio.kill_leader("RaftNode00")
    await until(lambda: not sender.instance.transport.peek(trio.broker.address))
    assert begun.outcomes == []


async def test_timeout_before_the_first_attempt_is_not_stored(sender, monkeypatch):
    now = [0]
    monkeypatch.setattr(delivery_module, "mono_ms", lambda: now[0])
    begun = Begun(sender, timeout_ms=100)
    now[0] = 100
    outcome = await begun.outcome()
    assert isinstance(outcome, NoLeader)
    assert "no time left" in str(outcome)


async def test_timeout_after_a_lost_connection_may_be_stored(sender, trio, monkeypatch):
    await Begun(sender).outcome()
    trio.broker.silent.add(SEND)
    now = [0]
    monkeypatch.setattr(delivery_module, "mono_ms", lambda: now[0])
    begun = Begun(sender, timeout_ms=2000)
    await until(lambda: trio.broker.count(SEND) == 2)
    now[0] = 2000
    await trio.broker.stop()
    outcome = await begun.outcome()
    assert isinstance(outcome, SendTimeout)
    assert outcome.maybe_stored


@pytest.fixture
def deadline_after_the_poll(sender, monkeypatch):
    """The time of a send ends just when its poll of the route has found a leader."""
    routes, now = sender.instance.routes, [0]
    wait_for_leader = routes.wait_for_leader

    async def wait(topic, broker_name, _timeout_ms):
        assert await wait_for_leader(topic, broker_name, 60_000) is None
        now[0] += 60_000

    monkeypatch.setattr(delivery_module, "mono_ms", lambda: now[0])
    monkeypatch.setattr(routes, "wait_for_leader", wait)


@pytest.mark.usefixtures("deadline_after_the_poll")
async def test_timeout_before_a_retry_raises_the_last_refusal(sender, trio):
    trio.broker.refuse(SEND, ResponseCode.SYSTEM_BUSY, "busy all day")
    outcome = await Begun(sender).outcome()
    assert isinstance(outcome, BrokerRefused)
    assert (outcome.remark, outcome.maybe_stored) == ("busy all day", False)


@pytest.mark.usefixtures("deadline_after_the_poll")
async def test_timeout_names_the_name_servers_only_while_they_are_down(sender, trio):
    await Begun(sender).outcome()
    trio.broker.refuse(SEND, ResponseCode.GO_AWAY, "this node stops")
    await trio.name_servers[0].stop()
    error = str(await Begun(sender).outcome())
    assert "this node stops" in error
    assert error.count("no name server answered") == 1
    await trio.name_servers[0].start()
    error = str(await Begun(sender).outcome())
    assert "this node stops" in error
    assert "no name server answered" not in error


async def test_reports_that_an_earlier_attempt_may_be_stored(sender):
    begun = Begun(sender, topic="Deleted")
    begun.delivery._maybe_stored = True
    outcome = await begun.outcome()
    assert isinstance(outcome, SendTimeout)
    assert outcome.maybe_stored
    assert "topic Deleted not found" in str(outcome)


@pytest.mark.traceback("KeyError: 'bug'")
async def test_background_error_reaches_the_sender_and_the_next_call(sender, caplog):
    def broken(queue, *_):
        raise KeyError("bug")

    outcome = await Begun(sender, make=broken).outcome()
    assert isinstance(outcome, BackgroundFailure)
    await until(lambda: sender.instance._failure)
    with pytest.raises(BackgroundFailure, match="bug"):
        sender.instance.check()
    assert "KeyError" in caplog.text


async def test_a_send_that_cannot_begin_is_not_in_flight(sender):
    await Begun(sender).outcome()

    def broken(queue, *_):
        raise KeyError("bug")

    with pytest.raises(KeyError):
        await deliver(sender, "T", broken, 1000)
    assert not sender.in_flight_sends


async def test_error_on_the_fast_path_is_raised_to_the_caller(sender):
    await Begun(sender).outcome()

    def broken(queue, *_):
        raise KeyError("bug")

    with pytest.raises(KeyError):
        Begun(sender, make=broken)


async def test_close_fails_all_sends_in_flight(sender, trio):
    await Begun(sender).outcome()
    trio.broker.silent.add(SEND)
    begun = [Begun(sender) for _ in range(3)]
    sender.close()
    outcomes = [await b.outcome() for b in begun]
    assert all(isinstance(o, ClientClosed) and o.maybe_stored for o in outcomes)
    assert not sender.in_flight_sends


async def test_concurrent_sends_use_queues_in_turn(sender):
    await Begun(sender).outcome()
    begun = [Begun(sender) for _ in range(6)]
    places = [(await b.outcome()).queue.queue_id for b in begun]
    assert sorted(places) == [0, 0, 0, 1, 1, 1]


async def test_each_topic_has_its_own_queue_rotation(sender, trio):
    trio.topics["U"] = 2
    first = [(await Begun(sender, t).outcome()).queue for t in "TTUU"]
    assert {q.queue_id for q in first if q.topic == "T"} == {0, 1}
    assert {q.queue_id for q in first if q.topic == "U"} == {0, 1}


async def test_concurrent_sends_share_connection_and_route(sender, trio):
    begun = [Begun(sender) for _ in range(20)]
    await asyncio.gather(*(b.outcome() for b in begun))
    assert len(trio.broker.connections) == 1
    asked = trio.name_servers[0].requests(RequestCode.GET_ROUTEINFO_BY_TOPIC)
    assert [c.ext["topic"] for c in asked].count("T") == 1

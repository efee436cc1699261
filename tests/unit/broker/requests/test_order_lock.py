"""Requests 41 and 42: locks on queues, held by one client at a time."""

import pytest

from ledgermq.broker.requests.consumers import order_lock
from ledgermq.broker.state.lock_rows import LockRows, holder_of
from ledgermq.broker.state.order_locks import GONE_MS, LOCK_LIVE_MS, RECLAIM_MS, OrderLocks
from ledgermq.broker.state.parts.topics import TopicPut
from ledgermq.remoting.bodies.consumer import LockBatchBody, LockOkBody
from ledgermq.remoting.bodies.stats import MessageQueue
from ledgermq.remoting.names import POP_TOPIC
from tests.support import until
from tests.unit.broker.fakes import Bench, topic


def queue(queue_id: int, name: str = "T") -> MessageQueue:
    return MessageQueue(topic=name, broker_name="RaftNode00", queue_id=queue_id)


def new_locks() -> OrderLocks:
    return OrderLocks(LockRows(Bench().node))


# --- the locks --------------------------------------------------------------------------------


def test_one_client_of_a_group_holds_a_queue() -> None:
    locks = new_locks()
    assert locks.lock("g", "a", [queue(0), queue(1)], 0) == [queue(0), queue(1)]
    assert locks.lock("g", "b", [queue(0), queue(1)], 1) == []
    assert locks.lock("h", "b", [queue(0)], 1) == [queue(0)], "another group has its own locks"


def test_lock_expires_60_s_after_its_renewal() -> None:
    locks = new_locks()
    locks.lock("g", "a", [queue(0)], 0)
    assert locks.lock("g", "a", [queue(0)], 50_000) == [queue(0)]
    assert locks.lock("g", "b", [queue(0)], 50_000 + LOCK_LIVE_MS) == []
    assert locks.lock("g", "b", [queue(0)], 50_001 + LOCK_LIVE_MS) == [queue(0)]
    assert locks.lock("g", "a", [queue(0)], 50_002 + LOCK_LIVE_MS) == []


def test_lock_of_a_client_that_stays_away_ends() -> None:
    locks = new_locks()
    locks.lock("g", "a", [queue(0)], 0, ["a"])
    assert locks.lock("g", "b", [queue(0)], 1, ["b"]) == []
    assert locks.lock("g", "b", [queue(0)], GONE_MS, ["b"]) == []
    assert locks.lock("g", "b", [queue(0)], GONE_MS + 1, ["a", "b"]) == [], "it is back"
    assert locks.lock("g", "b", [queue(0)], 2 * GONE_MS, ["b"]) == []
    assert locks.lock("g", "b", [queue(0)], 3 * GONE_MS, ["b"]) == [queue(0)]


def test_only_the_holder_unlocks() -> None:
    locks = new_locks()
    locks.lock("g", "a", [queue(0)], 0)
    locks.unlock("g", "b", [queue(0), queue(1)])
    assert locks.lock("g", "b", [queue(0)], 1) == []
    locks.unlock("g", "a", [queue(0)])
    assert locks.lock("g", "b", [queue(0)], 1) == [queue(0)]


def inherited() -> OrderLocks:
    """Return the locks of a leader since time 0, whose predecessor gave queue 0 to "a"."""
    node = Bench().node
    for name in ("T", POP_TOPIC):
        node.write(TopicPut(topic(name, 2)))
    (rows := LockRows(node)).put("g", "T", 0, holder_of("a"))
    rows.put_term(is_complete=True)
    (locks := OrderLocks(rows)).take_over(["g"], 0)
    return locks


@pytest.mark.parametrize(("members", "free_ms"), [("b", 30_000), ("ab", 60_001)])
async def test_an_inherited_lock_ends_without_renewals(members: str, free_ms: int) -> None:
    """If the leader's death loses an unlock, that queue waits up to 60 s."""
    locks = inherited()
    for now_ms in (0, free_ms - 1):
        assert locks.lock("g", "b", [queue(0)], now_ms, list(members)) == []
    assert locks.lock("g", "b", [queue(0)], free_ms, list(members)) == [queue(0)]


async def test_no_later_leader_revives_an_expired_lock() -> None:
    locks = inherited()
    locks.expire(LOCK_LIVE_MS + 1, lambda _: ["a"])
    await until(lambda: ("g", "T") in locks._locks)
    locks.take_over(["g"], 0)
    assert locks.holder("g", queue(0)) == ""


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(
    ("trusted_ms", "has_ended", "end_ms"),
    [(0, False, 7000), (30_000, False, 31_000), (60_000, False, 61_000), (60_000, True, 7000)],
)
async def test_the_lock_of_a_member_that_has_left(trusted_ms, has_ended, end_ms, restarts) -> None:
    """The lock of a disconnected Java or Go consumer lasts until 30 s after its last renewal."""
    for now_ms in end_ms - 1, end_ms:
        locks = inherited()
        locks.lock("g", "a", [queue(0)], 1000, ["a"], trusted_ms=trusted_ms)
        assert locks.set_missing("g", "T", "a", 2000, has_ended=has_ended)
        assert locks.store_ends("g", "T", now_ms, ()) == (now_ms < end_ms)
        if restarts:
            locks.take_over(["g"], now_ms)
        is_free = now_ms == end_ms or (has_ended and restarts)
        assert bool(locks.lock("g", "b", [queue(0)], now_ms, ["b"])) == is_free


@pytest.mark.parametrize(("is_replaced", "free_ms"), [(False, 60_000), (True, 30_000)])
async def test_the_next_leader_keeps_the_long_lock_of_a_cpp_client(is_replaced, free_ms) -> None:
    """The lock lasts 60 s, because this client tests it only once in 60 s of work."""
    locks = inherited()
    locks.lock("g", "a", [queue(0)], 0, ["a"], trusted_ms=LOCK_LIVE_MS)
    if is_replaced:
        locks.unlock("g", "a", [queue(0)])
        locks.lock("g", "java", [queue(0)], 0, ["java"], trusted_ms=30_000)
    locks.store_ends("g", "T", 0, ["a", "java"])
    locks.take_over(["g"], 0)
    for now_ms in 0, free_ms - 1, free_ms:
        assert bool(locks.lock("g", "b", [queue(0)], now_ms, ["b"])) == (now_ms == free_ms)


@pytest.mark.parametrize(("members", "holder"), [("", ""), ("a", "a")])
async def test_a_second_restart_revives_no_lock_whose_holder_never_came(members, holder) -> None:
    locks = inherited()
    locks.store_ends("g", "T", 30_000, list(members))
    locks.take_over(["g"], 0)
    assert locks.holder("g", queue(0), ["a"]) == holder


async def test_expired_locks_are_forgotten() -> None:
    locks = inherited()
    locks.lock("h", "a", [queue(0)], 3_600_000)
    locks.expire(3_600_000, lambda _: ())
    await until(lambda: list(locks._locks) == [("h", "T")])


# --- the requests -----------------------------------------------------------------------------


@pytest.fixture
def bench() -> Bench:
    bench = Bench()
    bench.serve(order_lock)
    bench.node.write(TopicPut(topic("T", 2)))
    return bench


def body(client_id: str, *queues: MessageQueue, group: str = "g") -> bytes:
    return LockBatchBody(consumer_group=group, client_id=client_id, mq_set=list(queues)).encode()


async def locked(bench: Bench, request: bytes) -> list[MessageQueue]:
    return LockOkBody.decode((await bench.call(41, body=request)).body).lock_ok_mq_set


async def test_lock_and_unlock(bench: Bench) -> None:
    assert await locked(bench, body("a", queue(0))) == [queue(0)]
    assert await locked(bench, body("b", queue(0), queue(1))) == [queue(1)]
    assert (await bench.call(42, body=body("a", queue(0)))).code == 0
    assert await locked(bench, body("b", queue(0))) == [queue(0)]


@pytest.mark.parametrize(
    ("group", "led_ms", "granted"),
    [("g", RECLAIM_MS - 1, [0]), ("g", RECLAIM_MS, [0, 1]), ("new", 0, [0, 1])],
)
async def test_a_new_leader_lets_holders_lock_first(monkeypatch, group, led_ms, granted) -> None:
    bench = Bench()
    bench.serve(order_lock)
    locks = bench.groups.locks
    bench.node.write(TopicPut(topic("T", 2)))
    locks.take_over(["g"], 1000)
    monkeypatch.setattr(order_lock, "mono_ms", lambda: 1000 + led_ms)
    request = LockBatchBody(
        consumer_group=group, client_id="a", mq_set=[queue(0), queue(1)], lmq_new=[queue(1)]
    )
    assert [q.queue_id for q in await locked(bench, request.encode())] == granted


async def test_unknown_queues_are_not_locked(bench: Bench) -> None:
    assert await locked(bench, body("a", queue(2), queue(-1), queue(0, "U"), queue(1))) == [
        queue(1)
    ]


@pytest.mark.parametrize("code", [41, 42])
@pytest.mark.parametrize(("client_id", "group"), [("", "g"), ("a", "")])
async def test_client_and_group_are_required(
    bench: Bench, code: int, client_id: str, group: str
) -> None:
    assert (await bench.refusal(code, {}, body(client_id, queue(0), group=group))).code == 1

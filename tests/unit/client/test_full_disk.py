"""The error of a send that a full disk has refused."""

import pytest

from ledgermq import Producer, SendManyFailed, SendTimeout, sync
from ledgermq.client.producer import delivery
from ledgermq.client.routing import routes
from ledgermq.proxy.status import Code, rejection_of
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import response

SENDS = RequestCode.SEND_MESSAGE_V2, RequestCode.SEND_BATCH_MESSAGE
FULL = "service not available now: the broker's disk needs room. Run mqadmin doctor"


@pytest.fixture(autouse=True)
def quick_retries(monkeypatch):
    monkeypatch.setattr(routes, "_SUSPECT_MS", 10)


def refuse(broker, *first, then=FULL):
    """Refuse all sends; `first` are the codes and remarks of the first attempts."""
    replies = iter(first)
    for code in SENDS:
        broker.hooks[code] = lambda *_: response(*next(replies, (14, then)))


def check_not_stored(error):
    assert type(error) is SendTimeout
    assert not error.maybe_stored
    assert "it was not stored" in error.problem
    assert "disk needs room" in error.problem
    assert error.next_step == "Run mqadmin doctor"


@pytest.mark.parametrize("key", [None, "k"])
async def test_nothing_is_stored_if_each_group_refuses(pair, key):
    for (broker,) in pair.nodes.values():
        refuse(broker)
    async with Producer("pg", pair.nameserver) as producer:
        with pytest.raises(SendTimeout) as caught:
            await producer.send_batch("T", [b"1", b"2"], key=key, timeout=0.6)
    check_not_stored(caught.value)
    assert rejection_of(caught.value).code is Code.INTERNAL_SERVER_ERROR


async def test_send_many_reports_it_for_each_message(cluster):
    refuse(cluster.broker)
    async with Producer("pg", cluster.nameserver) as producer:
        with pytest.raises(SendManyFailed) as caught:
            await producer.send_many("T", [b"x"] * 100, timeout=0.6)
    assert not caught.value.maybe_stored
    for error in caught.value.results:
        check_not_stored(error)


def test_a_blocking_send_reports_it(remote):
    with sync.Producer("pg", remote.nameserver) as producer:
        producer.send("T", b"before")
        refuse(remote.cluster.broker)
        with pytest.raises(SendTimeout) as caught:
            producer.send("T", b"x", timeout=0.6)
    check_not_stored(caught.value)


async def test_the_cause_outlasts_the_refusals_of_a_former_leader(cluster, monkeypatch):
    monkeypatch.setattr(delivery, "_LAST_RETRY_MS", 10_000)
    refuse(cluster.broker, (14, FULL), then="[NOT_LEADER]this node does not lead its group")
    async with Producer("pg", cluster.nameserver) as producer:
        with pytest.raises(SendTimeout) as caught:
            await producer.send("T", b"x", timeout=0.6)
    check_not_stored(caught.value)


@pytest.mark.parametrize(
    "first",
    [
        (1, "[NOT_LEADER]it has stepped down: the message may be stored; send it again"),
        (14, f"{FULL}; an earlier attempt may be stored"),
        (14, "service not available now. It may be caused by one of the following reasons"),
    ],
    ids=["a former leader", "a follower has repeated it", "Java's broker"],
)
async def test_a_refusal_does_not_end_an_earlier_doubt(cluster, first):
    refuse(cluster.broker, first)
    async with Producer("pg", cluster.nameserver) as producer:
        with pytest.raises(SendTimeout, match=r"may have been stored.*disk needs room") as caught:
            await producer.send("T", b"x", timeout=0.6)
    assert caught.value.maybe_stored
    assert rejection_of(caught.value).code is Code.PROXY_TIMEOUT


async def test_no_retry_is_in_flight_at_the_deadline(cluster, monkeypatch):
    monkeypatch.setattr(routes, "_SUSPECT_MS", 350)
    replies = [response(14, FULL)]
    cluster.broker.hooks[SENDS[0]] = lambda *_: replies.pop() if replies else None
    async with Producer("pg", cluster.nameserver) as producer:
        with pytest.raises(SendTimeout) as caught:
            await producer.send("T", b"x", timeout=0.6)
    check_not_stored(caught.value)


async def test_a_short_refusal_stays_hidden(cluster):
    cluster.broker.refuse(SENDS[0], 14, FULL, times=3)
    async with Producer("pg", cluster.nameserver) as producer:
        await producer.send("T", b"x")
    assert cluster.bodies("T") == [b"x"]

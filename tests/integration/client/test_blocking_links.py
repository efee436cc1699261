"""A busy blocking producer sends in the caller's thread, with the same promises."""

import asyncio
import os
import signal
import socket
import ssl
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from ledgermq import Hooks, sync
from ledgermq.base.net.tls import settings
from ledgermq.base.net.tls.contexts import server_tls
from ledgermq.client.connection.blocking_links import BUSY_AFTER_SENDS
from ledgermq.client.errors import BrokerRefused, ClientClosed, ForkedClient, SendTimeout
from ledgermq.client.routing import silence
from ledgermq.remoting.codes import RequestCode, ResponseCode
from tests.support import wait_until
from tests.support.access import ADMIN
from tests.support.brokers import with_accounts
from tests.support.certificates import Authority
from tests.unit.client.remote import Remote

SEND = RequestCode.SEND_MESSAGE_V2
WARM_UP = BUSY_AFTER_SENDS + 1


def warm_up(producer):
    for _ in range(WARM_UP):
        producer.send("T", b"warm")


def sent_on_link(broker):
    """Whether the last send came on another connection than the heartbeats."""
    wait_until(lambda: RequestCode.HEART_BEAT in broker.last_connection)
    return broker.last_connection[SEND] is not broker.last_connection[RequestCode.HEART_BEAT]


def after_warm_up(remote):
    return [body for body in remote.cluster.bodies("T") if body != b"warm"]


@pytest.fixture
def remote():
    with closing(Remote(nodes=2)) as made:
        yield made


@pytest.fixture
def busy(remote):
    with sync.Producer("pg", remote.nameserver, compress=False) as producer:
        warm_up(producer)
        assert sent_on_link(remote.cluster.broker)
        yield producer


def test_results_and_counters_are_those_of_any_send(remote, busy):
    large = os.urandom(4 << 20)
    results = [busy.send("T", large, tag="A"), *busy.send_batch("T", [b"b", b"c"])]
    assert sent_on_link(remote.cluster.broker)
    assert [r.queue_offset - WARM_UP for r in results] == [0, 1, 2]
    assert after_warm_up(remote) == [large, b"b", b"c"]
    assert (busy.stats.sent, busy.stats.retries, busy.stats.in_flight) == (WARM_UP + 3, 0, 0)
    busy.close()
    wait_until(lambda: not remote.cluster.broker.connections)


@pytest.mark.parametrize("options", [{"hooks": [Hooks()]}, {"in_flight": 1}])
def test_hooks_and_a_low_limit_keep_sends_in_the_event_loop(remote, options):
    with sync.Producer("pg", remote.nameserver, **options) as producer:
        warm_up(producer)
        assert not sent_on_link(remote.cluster.broker)


def test_a_serializer_runs_in_one_thread(remote):
    """One that reuses a buffer would otherwise mix up the bodies of two threads."""
    idents = set()

    def serialize(body):
        idents.add(threading.get_ident())
        return str(body)

    with sync.Producer("pg", remote.nameserver, serializer=serialize) as producer:
        for number in range(WARM_UP):
            producer.send("T", number)
    assert len(idents) == 1


def test_no_send_overtakes_a_oneway_send(remote, busy):
    busy.send_oneway("T", b"a")
    busy.send("T", b"b")
    assert not sent_on_link(remote.cluster.broker)
    assert after_warm_up(remote) == [b"a", b"b"]


def test_threads_share_the_producer(remote, busy):
    bodies = [b"%d" % n for n in range(200)]
    with ThreadPoolExecutor(4) as threads:
        results = list(threads.map(lambda body: busy.send("T", body), bodies))
    stored = remote.cluster.bodies("T")
    assert [stored[r.queue_offset] for r in results] == bodies
    assert len({r.msg_id for r in results}) == 200


def test_a_topic_without_a_cached_route_is_looked_up(remote, busy):
    remote.cluster.topics["U"] = 1
    assert busy.send("U", b"x").queue.topic == "U"


def test_the_event_loop_sends_if_no_link_can_be_opened(remote, monkeypatch):
    attempts = []

    def refuse(*arguments):
        attempts.append(arguments)
        raise ConnectionRefusedError

    monkeypatch.setattr(socket, "create_connection", refuse)
    with sync.Producer("pg", remote.nameserver) as producer:
        warm_up(producer)
        producer.send("T", b"x")
        assert (producer.stats.sent, producer.stats.retries) == (WARM_UP + 1, 0)
    assert len(attempts) == 1


def test_a_rejection_is_raised(remote, busy):
    remote.cluster.broker.refuse(SEND, ResponseCode.MESSAGE_ILLEGAL, "no good")
    with pytest.raises(BrokerRefused, match="no good"):
        busy.send("T", b"x")
    assert busy.stats.failed == 1


@pytest.mark.parametrize("fault", ["killed", "silent"])
def test_the_next_leader_gets_the_same_message_after_the_link_is_closed(
    remote, busy, fault, monkeypatch
):
    monkeypatch.setattr(silence, "SLOW_MS", 100)
    monkeypatch.setattr(silence, "SILENT_MS", 200)
    old, new = remote.cluster.nodes["RaftNode00"]
    link = old.last_connection[SEND]
    old.silent |= {SEND, RequestCode.HEART_BEAT}
    with ThreadPoolExecutor(1) as threads:
        sending = threads.submit(busy.send, "T", b"x", timeout=30)
        wait_until(lambda: old.count(SEND) > WARM_UP)
        if fault == "killed":
            remote.do(lambda: remote.cluster.kill_leader("RaftNode00"))
        remote.cluster.elect(new)
        result = sending.result(30)
    wait_until(lambda: link.closed)
    assert result.msg_id in old.requests(SEND)[WARM_UP].ext["i"]
    assert new.requests(SEND)[0].ext["i"] == old.requests(SEND)[WARM_UP].ext["i"]
    assert busy.stats.retries >= 1


@pytest.mark.slow
def test_a_slow_broker_that_responds_to_heartbeats_keeps_the_send(remote, busy):
    remote.cluster.broker.silent.add(SEND)
    with pytest.raises(SendTimeout):
        busy.send("T", b"x", timeout=3)
    assert (remote.cluster.broker.count(SEND), busy.stats.retries) == (WARM_UP + 1, 0)


def test_a_timeout_says_that_the_message_may_be_stored(remote, busy):
    remote.cluster.broker.silent.add(SEND)
    with pytest.raises(SendTimeout) as error:
        busy.send("T", b"x", timeout=0.1)
    assert error.value.maybe_stored
    remote.cluster.broker.silent.clear()
    assert busy.send("T", b"y").queue_offset == WARM_UP


def test_the_timeout_ends_a_slow_upload(remote, monkeypatch):
    class Slow(socket.socket):
        def send(self, data):
            if len(data) > 1000:
                time.sleep(0.01)
            return super().send(data[:1000])

    connect = socket.create_connection
    monkeypatch.setattr(socket, "create_connection", lambda *a: Slow(fileno=connect(*a).detach()))
    with sync.Producer("pg", remote.nameserver, compress=False) as producer:
        warm_up(producer)
        with pytest.raises(SendTimeout):
            producer.send("T", bytes(100_000), timeout=0.1)
    assert after_warm_up(remote) == []


def test_close_ends_a_send_in_another_thread(remote, busy):
    remote.cluster.broker.silent.add(SEND)
    with ThreadPoolExecutor(1) as threads:
        sending = threads.submit(busy.send, "T", b"x", timeout=60)
        wait_until(lambda: remote.cluster.broker.count(SEND) > WARM_UP)
        busy.close()
        error = sending.exception(10)
    assert isinstance(error, ClientClosed)
    assert error.maybe_stored
    wait_until(lambda: not remote.cluster.broker.connections)


def test_the_producer_works_after_ctrl_c_in_a_send(remote, busy):
    def interrupt(*_):
        del remote.cluster.broker.hooks[SEND]
        signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)

    remote.cluster.broker.hooks[SEND] = interrupt
    previous = signal.signal(signal.SIGUSR1, signal.default_int_handler)
    try:
        with pytest.raises(KeyboardInterrupt):
            busy.send("T", b"x", timeout=60)
    finally:
        signal.signal(signal.SIGUSR1, previous)
    assert busy.send("T", b"y").queue_offset == WARM_UP
    assert sent_on_link(remote.cluster.broker)
    assert busy.stats.in_flight == 0


def test_a_fork_cannot_use_the_link(busy, monkeypatch):
    child = os.getpid() + 1
    with monkeypatch.context() as patch:
        patch.setattr(os, "getpid", lambda: child)
        with pytest.raises(ForkedClient):
            busy.send("T", b"x")


def test_the_link_is_encrypted(remote, tmp_path):
    authority = Authority(tmp_path)
    tls = server_tls(settings.read({k: (v, "test") for k, v in authority.keys().items()}, {}))
    for server in (*remote.cluster.name_servers, remote.cluster.broker):
        remote.do(server.stop)
        server.tls = tls
        remote.do(server.start)
    context = ssl.create_default_context(cafile=authority.path)
    with sync.Producer("pg", remote.nameserver, tls=context, compress=False) as producer:
        warm_up(producer)
        producer.send("T", large := os.urandom(4 << 20), timeout=30)
        assert sent_on_link(remote.cluster.broker)
    assert after_warm_up(remote) == [large]


async def test_sends_on_the_link_are_signed(tmp_path):
    keys = {"access_key": ADMIN.access_key, "secret_key": ADMIN.secret_key}

    def send(address):
        with sync.Admin(address, **keys) as admin:
            admin.create_topic("T", queues=1)
        with sync.Producer("pg", address, **keys) as producer:
            warm_up(producer)
            return producer.send("T", b"x").queue_offset, producer.stats.retries

    async with with_accounts(tmp_path) as address:
        assert await asyncio.to_thread(send, address) == (WARM_UP, 0)

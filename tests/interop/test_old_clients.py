"""The official clients for Go and C++, unmodified: each way to send, groups, offsets."""

import asyncio
import threading
import uuid
from collections import Counter
from contextlib import suppress
from itertools import count
from pathlib import Path

import pytest

from ledgermq import sync
from ledgermq.remoting.command import request
from tests.interop.conftest import unavailable
from tests.interop.java_client import DrivenClient, Report, Session
from tests.interop.old_clients import (
    CPP_VERSIONS,
    GO_VERSIONS,
    ClientMissingError,
    CppClient,
    GoClient,
)
from tests.interop.test_java_orderly import add_queues
from tests.support import go, wait_until
from tests.support.cluster import Cluster, ask
from tests.support.requests import topic_request

pytestmark = pytest.mark.interop

CLIENTS = [(GoClient, v) for v in GO_VERSIONS] + [(CppClient, v) for v in CPP_VERSIONS]
# Way to send -> number of messages.
WAYS = {"produce": 20, "async": 20, "oneway": 20, "batch": 10}


@pytest.fixture(scope="module", params=CLIENTS, ids=lambda c: f"{c[0].__name__}-{c[1]}")
def client(
    request: pytest.FixtureRequest, cluster: Cluster, tmp_path_factory: pytest.TempPathFactory
) -> DrivenClient:
    kind, version = request.param
    try:
        return kind(version, cluster.name_server, tmp_path_factory.mktemp("client"))
    except (go.GoMissingError, ClientMissingError) as e:
        unavailable(str(e))


@pytest.fixture(scope="module")
def report(client: DrivenClient) -> Report:
    """The output of a client that used each way of sending and then consumed."""
    topic = _new("Ways")
    sends = [f"{way},topic={topic},count={number}" for way, number in WAYS.items()]
    return client.run(*sends, f"consume,topic={topic},group=G_{topic},count={sum(WAYS.values())}")


def _new(name: str) -> str:
    return f"{name}_{uuid.uuid4().hex[:8]}"


@pytest.mark.parametrize(("way", "answers"), [("produce", 20), ("async", 20), ("batch", 1)])
def test_each_way_of_sending_is_acknowledged(report: Report, way: str, answers: int) -> None:
    assert report.of("error", way) == []
    assert [e["ok"] for e in report.of("sent", way)] == [True] * answers


@pytest.mark.parametrize("way", WAYS)
def test_each_way_of_sending_arrives(report: Report, way: str) -> None:
    events = [e for e in report.events if e["event"] == "received"]
    arrived = {
        (e["body"], e["tags"], e["keys"].strip()) for e in events if e["body"].startswith(way)
    }
    assert arrived == {(f"{way}-{i}", "TagA", f"key{i}") for i in range(WAYS[way])}


def test_nothing_arrives_twice(report: Report) -> None:
    bodies = report.bodies("received", "consume")
    assert len(bodies) == len(set(bodies)) == sum(WAYS.values())


class Neighbour:
    """Our own consumer, which reads in a thread while the block runs.

    Attributes:
        bodies: what it got.
    """

    def __init__(self, group: str, topic: str, name_server: str) -> None:
        self.bodies: list[str] = []
        self._consumer = sync.Consumer(group, topic, name_server, start="earliest")
        self._thread = threading.Thread(target=self._read)

    def __enter__(self) -> Neighbour:
        self._consumer.start()
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._consumer.close()
        self._thread.join()

    def _read(self) -> None:
        for message in self._consumer:
            self.bodies.append(message.body.decode())


def test_a_group_is_shared_with_a_consumer_of_ours(client: DrivenClient, cluster: Cluster) -> None:
    topic = _new("Shared")
    group = f"G_{topic}"
    with sync.Producer("shared", cluster.name_server) as producer:
        producer.send(topic, "makes the topic")
        with (
            Neighbour(group, topic, cluster.name_server) as ours,
            client.running(f"consume,topic={topic},group={group},count=0") as process,
        ):
            theirs = Session(process).report

            def send(label: str, number: int) -> list[set[int]]:
                """Messages for all queues; from which of them each consumer has got some."""
                bodies = [f"{label}-{i}" for i in range(number)]
                queues = {body: producer.send(topic, body).queue.queue_id for body in bodies}

                def arrived() -> list[set[str]]:
                    return [queues.keys() & set(b) for b in (ours.bodies, _bodies(theirs))]

                wait_until(lambda: len(set.union(*arrived())) == number, 30, f"all of {label}")
                return [{queues[body] for body in some} for some in arrived()]

            def is_shared() -> bool:
                one, other = send(f"round{next(rounds)}", 8)
                return len(one) == len(other) == 2 and not one & other

            rounds = count()
            wait_until(is_shared, 60, "two of the four queues for each consumer")
            send("last", 200)
            # Before one leaves: the other one then gets its uncommitted messages.
            got = Counter(b for b in ours.bodies + _bodies(theirs) if b.startswith("last"))
    assert got == {f"last-{i}": 1 for i in range(200)}


def _bodies(report: Report) -> list[str]:
    return [e["body"] for e in list(report.events) if e["event"] == "received"]


def test_offsets_are_kept_after_a_shutdown(client: DrivenClient, cluster: Cluster) -> None:
    """Many queues and several groups, because a close loses offsets only occasionally."""
    topic, queues = _new("Kept"), 16
    leader = cluster.leader()
    assert leader is not None
    assert ask(leader.address, topic_request(topic, queues)).code == 0
    groups = [f"G{i}_{topic}" for i in range(5)]
    steps = [f"consume,as={group},topic={topic},group={group},count=20" for group in groups]
    report = client.run(f"produce,topic={topic},count=20", *steps)
    assert [len(report.of("received", group)) for group in groups] == [20] * 5

    def kept() -> list[int]:
        return [sum(offset(group, queue) for queue in range(queues)) for group in groups]

    def offset(group: str, queue: int) -> int:
        fields = {"consumerGroup": group, "topic": topic, "queueId": str(queue)}
        return int(ask(leader.address, request(14, fields)).ext.get("offset", 0))

    with suppress(AssertionError):
        wait_until(lambda: kept() == [20] * 5)
    assert kept() == [20] * 5


def test_go_consumer_with_a_sql_filter_whose_offsets_are_reset(
    cluster: Cluster, tmp_path: Path
) -> None:
    try:
        client = GoClient("2.1.2", cluster.name_server, tmp_path)
    except go.GoMissingError as e:
        unavailable(str(e))
    topic = _new("Sql")
    with sync.Producer("sql", cluster.name_server) as producer:
        for i in range(10):
            producer.send(topic, f"{i}", properties={"a": str(i)})
    wanted = ["3", "4", "5"]
    options = f"topic={topic},group=G_{topic},count=0,sql=a BETWEEN 3 AND 5"
    leader = cluster.leader()
    assert leader is not None
    with client.running(f"consume,{options}") as process:
        theirs = Session(process).report
        wait_until(lambda: sorted(_bodies(theirs)) == wanted, 30, "the messages that match")
        fields = {"topic": topic, "group": f"G_{topic}", "timestamp": "0", "isForce": "true"}
        assert ask(leader.address, request(222, fields)).code == 0
        wait_until(lambda: sorted(_bodies(theirs)) == sorted(wanted * 2), 40, "them once more")


def test_go_keeps_the_order_of_keys_across_a_cut(cluster: Cluster, tmp_path: Path) -> None:
    """The last messages before the cut do not match the filter. Go 2.1.0 would wait for them."""
    topic = _new("Steps")
    try:
        client = GoClient("2.1.2", cluster.name_server, tmp_path)
    except go.GoMissingError as e:
        unavailable(str(e))
    with (
        sync.Admin(cluster.name_server) as admin,
        sync.Producer("python", cluster.name_server) as producer,
    ):
        admin.create_topic(topic, queues=2)
        for number in range(140):
            if number == 70:
                asyncio.run(add_queues(cluster.name_server, topic))
            tag = "wanted" if number % 70 < 35 else "other"
            producer.send(topic, str(number), key=f"k{number % 7}", tag=tag)
    report = client.run(f"consume,topic={topic},group=G_{topic},count=70,orderly=true,tag=wanted")
    numbers = [int(event["body"]) for event in report.of("received", "consume")]
    for key in range(7):
        expected = [n for n in range(key, 140, 7) if n % 70 < 35]
        assert [n for n in numbers if n % 7 == key] == expected

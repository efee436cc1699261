"""The official gRPC clients through `mqproxy`, and the Python one through RocketMQ's own proxy."""

import json
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import pytest

from ledgermq.admin import mqadmin
from ledgermq.remoting.message import MessageExt, decode_records
from tests.interop import jvm
from tests.interop.conftest import unavailable
from tests.interop.grpc_clients import LANGUAGES, grpc_client
from tests.interop.java_client import Event, Session
from tests.interop.old_clients import ClientMissingError
from tests.interop.proxy import java_proxy
from tests.support import wait_until
from tests.support.cluster import CLUSTER_NAME, Cluster, ask
from tests.support.requests import pull_request

pytestmark = pytest.mark.interop

# The official Python client through RocketMQ's own proxy.
BY_JAVA = "python-by-java-proxy"
QUICK_TRANSACTIONS = {"transactionTimeOut": "1000", "transactionCheckInterval": "1000"}
QUICK_RENEWAL = {"defaultInvisibleTimeMills": "8000", "renewAheadTimeMillis": "5000"}
# Messages of each client while a process ends.
COUNT = 100
Clients = Callable[[str], Session]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("proxy"), extra_conf=QUICK_TRANSACTIONS) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def clients(cluster: Cluster) -> Iterator[Clients]:
    """Return the client for a language, which goes on for the next tests."""
    running: dict[str, Session] = {}
    with ExitStack() as stack:

        def endpoint(way: str) -> str:
            if way == BY_JAVA:
                address, _ = stack.enter_context(java_proxy(cluster, cluster.folder / "java-proxy"))
                return address
            return (cluster.proxies or [cluster.add_proxy(**QUICK_RENEWAL)])[0].address

        def client(way: str) -> Session:
            if way not in running:
                language, home = way.partition("-")[0], cluster.folder / way
                try:
                    session = grpc_client(language, endpoint(way), home)
                    running[way] = stack.enter_context(session)
                except (jvm.JavaMissingError, ClientMissingError) as e:
                    unavailable(str(e))
            return running[way]

        yield client


def create(cluster: Cluster, topic: str, kind: str, *, queues: int = 3, retries: int = 16) -> None:
    """Create a topic, and its group G_…, which reads in order if the topic is FIFO."""
    for line in (
        f"updateTopic -t {topic} -r {queues} -w {queues} -a +message.type={kind}",
        f"updateSubGroup -g G_{topic} -o {str(kind == 'FIFO').lower()} -r {retries}",
    ):
        where = ["-n", cluster.name_server, "-c", CLUSTER_NAME]
        mqadmin.main([*line.split(), *where], standalone_mode=False)


def stored(cluster: Cluster, topic: str, queues: int = 1) -> list[MessageExt]:
    """Return all messages of a topic."""
    leader = wait_until(cluster.leader, 10, "a leader")
    found: list[MessageExt] = []
    for queue in range(queues):
        offset = 0
        while True:
            answer = ask(leader.address, pull_request(topic, offset, queue_id=queue))
            if not answer.body:
                break
            found += decode_records(answer.body)
            offset = found[-1].queue_offset + 1
    return found


@dataclass
class Case:
    """Messages that are sent, and the deliveries that must follow, as body and attempt.

    Attributes:
        kind: the topic's type.
        sends: kind of message -> bodies.
        consumer: the step that consumes, with its own options.
        dead: bodies that must become dead letters.
    """

    kind: str
    sends: dict[str, str]
    received: list[tuple[str, int]]
    consumer: str = "consume"
    dead: list[str] = field(default_factory=list)


TWICE = [("a", 1), ("refused", 1), ("refused", 2)]
CASES = {
    "normal": Case("NORMAL", {"normal": "a refused"}, TWICE),
    "simple": Case("NORMAL", {"normal": "a refused hidden"}, [*TWICE, ("hidden", 1)], "receive"),
    "tags": Case("NORMAL", {"normal": "a b c"}, [("a", 1), ("c", 1)], "consume,tag=a || c"),
    "sql92": Case("NORMAL", {"normal": "a b c"}, [("b", 1), ("c", 1)], "consume,sql=number > 0"),
    "delayed": Case("DELAY", {"recall": "a", "delay": "b"}, [("b", 1)]),
    "transaction": Case(
        "TRANSACTION",
        {"rollback": "a", "commit": "b", "open": "c"},
        [("b", 1), ("c", 1)],
    ),
    "dead": Case("NORMAL", {"normal": "dead"}, [("dead", 1), ("dead", 2)], dead=["dead"]),
    "order": Case(
        "FIFO",
        {"fifo": "refused a b dead c d"},
        [("refused", 1), ("refused", 2), *((b, 1) for b in "abcd"), ("dead", 1), ("dead", 2)],
        dead=["dead"],
    ),
}


SMOKE = ("normal", "python")
EACH_WAY = [
    pytest.param(way, name, id=f"{name}-{way}", marks=[pytest.mark.smoke] * ((name, way) == SMOKE))
    for name in CASES
    for way in (*LANGUAGES, BY_JAVA)
]


@pytest.mark.parametrize(("way", "name"), EACH_WAY)
def test_each_kind_of_message(cluster: Cluster, clients: Clients, way: str, name: str) -> None:
    session, case, topic = clients(way), CASES[name], f"{name}_{way}"
    create(cluster, topic, case.kind, retries=1 if case.dead else 16)
    consume = f"{case.consumer},as={topic},topic={topic},group=G_{topic}"
    if case.kind != "FIFO":
        session.run(consume)
    for kind, bodies in case.sends.items():
        session.run(f"send,as={topic}-{kind},topic={topic},kind={kind},bodies={bodies}")
        assert session.report.of("error", f"{topic}-{kind}") == []
    if case.kind == "FIFO":  # a backlog lets one response hold a failing message and its successor
        session.run(consume)

    def found() -> list[tuple[str, int]]:
        return [(e["body"], e["attempt"]) for e in session.report.of("received", topic)]

    expected = sorted(case.received)
    if case.kind == "FIFO" and way.startswith("python"):
        # This client repeats the delivery by itself, and does not count that.
        expected = [(body, 1) for body, _ in expected]
    session.until(lambda: len(found()) >= len(expected), 60, "the messages")
    if case.dead:
        letters = f"%DLQ%G_{topic}"
        session.until(lambda: cluster.route(letters) and stored(cluster, letters), 30, letters)
        assert [m.body.decode() for m in stored(cluster, letters)] == case.dead
    assert sorted(found()) == expected
    for event in session.report.of("received", topic):
        assert event["tag"] == event["key"] == event["body"]
        bodies = next(b.split() for b in case.sends.values() if event["body"] in b.split())
        assert bodies[int(event["number"])] == event["body"]
    if case.kind == "FIFO":
        assert_order(received(session, topic))
        of_one_key = [body for body, _ in found() if body in ("refused", "dead")]
        assert of_one_key == ["refused", "refused", "dead", "dead"]


def received(session: Session, *steps: str) -> list[Event]:
    """The messages that these steps have received, in the order in which they came."""
    events = list(session.report.events)
    return [e for e in events if e["event"] == "received" and e["step"] in steps]


def assert_order(events: list[Event]) -> None:
    """Check that the messages of each group came in their order, ignoring repetitions."""
    numbers: defaultdict[str, list[int]] = defaultdict(list)
    for event in events:
        number = int(event["number"])
        if number not in numbers[event["group"]]:
            numbers[event["group"]].append(number)
    assert {group: sorted(found) for group, found in numbers.items()} == numbers


@pytest.mark.parametrize("way", LANGUAGES)
def test_a_failing_key_delays_no_other(cluster: Cluster, clients: Clients, way: str) -> None:
    """Three keys share one queue, and the first message of one fails until it is a dead letter."""
    session, topic = clients(way), f"keys_{way}"
    create(cluster, topic, "FIFO", queues=1)
    policy = '{"type":"CUSTOMIZED","customizedRetryPolicy":{"next":[4000]}}'
    group = ["-g", f"G_{topic}", "-r", "1", "-p", policy, "--attributes", "+order.by=key"]
    cluster.mqadmin("updateSubGroup", "-c", CLUSTER_NAME, *group)
    session.run(f"send,as={topic}-send,topic={topic},kind=fifo,bodies=dead a b c d e f g h")
    session.run(f"consume,as={topic},topic={topic},group=G_{topic}")
    session.until(lambda: len(received(session, topic)) >= 10, 60, "the messages")
    found = [(event["body"], event["attempt"]) for event in received(session, topic)]
    assert found[7:] == [("dead", 2), ("c", 1), ("f", 1)]
    assert_order(received(session, topic))
    assert [message.body for message in stored(cluster, f"%DLQ%G_{topic}")] == [b"dead"]


@pytest.mark.parametrize("way", LANGUAGES)
def test_a_lite_consumer_gets_its_name(cluster: Cluster, clients: Clients, way: str) -> None:
    session, topic = clients(way), f"lite_{way}"
    create(cluster, topic, "LITE")
    group = ["-g", f"G_{topic}", "--attributes", f"+lite.bind.topic={topic}"]
    cluster.mqadmin("updateSubGroup", "-c", CLUSTER_NAME, *group)
    session.run(f"send,as={topic}-send,topic={topic},kind=lite,bodies=a refused b c d e f g")
    session.run(f"consume,as={topic},topic={topic},group=G_{topic},name=n1")
    session.until(lambda: len(received(session, topic)) >= 4, 60, "the messages")
    found = [event["body"] for event in received(session, topic)]
    assert found == ["refused", "refused", "d", "g"]


def test_a_message_does_not_come_again_while_its_listener_works(
    cluster: Cluster, clients: Clients
) -> None:
    create(cluster, "Slow", "NORMAL")
    for way in LANGUAGES:
        clients(way).run(f"consume,as=slow,topic=Slow,group=G_{way},pause=12")
    clients("python").run("send,as=slow-send,topic=Slow,kind=normal,bodies=a")
    for way in LANGUAGES:
        session = clients(way)
        session.until(partial(session.report.of, "handled", "slow"), 60, "the end of the listener")
        assert len(session.report.of("received", "slow")) == 1


@pytest.mark.parametrize("way", LANGUAGES)
def test_consumer_status(
    cluster: Cluster, clients: Clients, way: str, capsys: pytest.CaptureFixture[str]
) -> None:
    session, topic = clients(way), f"status_{way}"
    create(cluster, topic, "NORMAL")
    session.run(f"consume,as={topic},topic={topic},group=G_{topic},tag=a")
    session.run(f"send,as={topic}-send,topic={topic},kind=normal,bodies=a")
    session.until(partial(received, session, topic), 60, "the message")

    def ask_json(*words: str) -> Any:
        capsys.readouterr()
        where = ["-g", f"G_{topic}", "-n", cluster.name_server, "--json"]
        mqadmin.main([*words, *where], standalone_mode=False)
        return json.loads(capsys.readouterr().out)

    [member] = ask_json("consumerConnection")["connectionSet"]
    status = ask_json("consumerStatus", "-i", member["clientId"], "-s")
    assert [(s["topic"], s["subString"]) for s in status["subscriptionSet"]] == [(topic, "a")]
    assert status["jstack"], "its thread stacks, or the reason why there are none"
    if way == "java":
        assert "org.apache.rocketmq" in status["jstack"]


def test_both_proxies_choose_the_same_queue_for_a_group(cluster: Cluster, clients: Clients) -> None:
    """So a group keeps its order while a program moves from one proxy to the other."""
    queues = []
    for way in ("python", BY_JAVA):
        topic = f"Queues_{way}"
        create(cluster, topic, "FIFO", queues=7)
        bodies = " ".join(map(str, range(40)))
        clients(way).run(f"send,as={topic},topic={topic},kind=fifo,groups=40,bodies={bodies}")
        found = stored(cluster, topic, queues=7)
        queues.append({m.properties["__SHARDINGKEY"]: m.queue_id for m in found})
    assert len(queues[0]) == 40
    assert queues[0] == queues[1]


class Traffic:
    """Clients that send numbered messages to topics of their own, and consume them."""

    def __init__(
        self, cluster: Cluster, sessions: Mapping[str, Session], kind: str, consumer: str
    ) -> None:
        """Begin; all clients have received a first message then, and send for some seconds.

        Args:
            cluster: gets the topics.
            sessions: topic -> its client.
            kind: the topics' type.
            consumer: the step of each of the two consumers.
        """
        self._sessions = sessions
        self._is_ordered = kind == "FIFO"
        sends = f"kind={'fifo' if self._is_ordered else 'normal'},pause=0.02"
        for topic, session in sessions.items():
            create(cluster, topic, kind)
            for step in (f"{topic}-first", f"{topic}-second"):
                session.run(f"{consumer},as={step},topic={topic},group=G_{topic}")
            session.run(f"send,as={topic}-begin,topic={topic},{sends},bodies=0")
            session.until(partial(self._received, topic), 60, f"the first message of {topic}")
        bodies = " ".join(map(str, range(COUNT)))
        for topic, session in sessions.items():
            session.begin(f"send,as={topic},topic={topic},{sends},bodies={bodies}")

    def finish(self) -> list[str]:
        """Check that all messages come, and in order; return the errors that the senders saw."""
        errors = []
        for topic, session in self._sessions.items():
            session.wait(topic, 90)
            errors += [e["error"] for e in session.report.of("error", topic)]
            session.until(partial(self._has_all, topic), 120, f"all messages of {topic}")
            if self._is_ordered:
                assert_order(self._received(topic))
        return errors

    def _received(self, topic: str) -> list[Event]:
        return received(self._sessions[topic], f"{topic}-first", f"{topic}-second")

    def _has_all(self, topic: str) -> bool:
        return len({e["body"] for e in self._received(topic)}) == COUNT


@pytest.mark.parametrize(
    ("kind", "consumer", "ways"),
    [
        pytest.param("FIFO", "consume", LANGUAGES, id="push, in order"),
        pytest.param("NORMAL", "receive", LANGUAGES, id="simple"),
        pytest.param("FIFO", "consume", [BY_JAVA], id="by Java's proxy"),
    ],
)
def test_a_killed_leader_costs_no_message_and_no_order(
    cluster: Cluster, clients: Clients, kind: str, consumer: str, ways: Iterable[str]
) -> None:
    sessions = {f"Killed_{kind}_{way}": clients(way) for way in ways}
    traffic = Traffic(cluster, sessions, kind, consumer)
    leader = wait_until(cluster.leader, 10, "a leader")
    cluster.kill9(leader)
    try:
        errors = traffic.finish()
    finally:
        cluster.restart(leader)
    if BY_JAVA not in ways:
        # The proxy waits for the next leader, as long as the client waits for the proxy.
        assert [e for e in errors if "DEADLINE_EXCEEDED" not in e] == []


@pytest.mark.parametrize(("kind", "consumer"), [("FIFO", "consume"), ("NORMAL", "receive")])
def test_clients_go_on_when_the_proxy_was_restarted(
    cluster: Cluster, clients: Clients, kind: str, consumer: str
) -> None:
    sessions = {f"Restarted_{kind}_{way}": clients(way) for way in LANGUAGES}
    traffic = Traffic(cluster, sessions, kind, consumer)
    (proxy,) = cluster.proxies
    cluster.restart(proxy)
    traffic.finish()

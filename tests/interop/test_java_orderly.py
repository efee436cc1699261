"""Official Java consumers with a MessageListenerOrderly, while their leader is killed."""

import asyncio
import uuid
from pathlib import Path

import pytest

from ledgermq import sync
from ledgermq.client.admin.layouts import change_layout
from ledgermq.client.admin.session import Session
from tests.interop.conftest import java_client
from tests.support import wait_until
from tests.support.cluster import GROUP, Cluster

pytestmark = pytest.mark.interop

COUNT = 200


@pytest.mark.parametrize(
    ("version", "assigned"),
    [("4.9.5", "client"), *((v, by) for v in ("5.3.3", "5.5.0") for by in ("client", "broker"))],
)
def test_queues_keep_their_order(jdk: None, tmp_path: Path, version: str, assigned: str) -> None:
    """Half of the messages are sent after the kill; every tenth one is refused once."""
    topic = f"Steps_{uuid.uuid4().hex[:6]}"
    with Cluster(tmp_path / "cluster") as cluster:
        client = java_client(version, cluster, tmp_path)
        with (
            sync.Admin(cluster.name_server) as admin,
            sync.Producer("python", cluster.name_server) as producer,
            client.session() as session,
        ):
            admin.create_topic(topic, queues=3)
            for label in ("first", "second"):
                session.begin(f"orderly,as={label},topic={topic},group=G,assigned={assigned}")

            def seen() -> dict[str, int]:
                """The messages in the order of their first deliveries, with their queues."""
                events = [e for e in list(session.report.events) if e["event"] == "received"]
                return {e["body"]: e["queue"] for e in events}

            for number in range(COUNT):
                if number == COUNT // 2:
                    session.until(lambda: len(seen()) > COUNT // 4, 60, "the first messages")
                    cluster.kill9(wait_until(cluster.leader, 10, "a leader"))
                producer.send(topic, str(number), key=f"k{number % 7}")
            session.until(lambda: len(seen()) == COUNT, 90, "all messages")
            for label in ("first", "second"):
                session.end(label)
        for queue in range(3):
            numbers = [int(body) for body, its_queue in seen().items() if its_queue == queue]
            assert numbers == sorted(numbers)


async def add_queues(name_server: str, topic: str) -> None:
    async with Session([name_server]) as admin:
        await change_layout(admin, topic, {GROUP: 8}, is_strict=True)


@pytest.mark.parametrize("version", ["4.9.5", "5.5.0"])
def test_keys_keep_their_order_across_a_cut(jdk: None, tmp_path: Path, version: str) -> None:
    """The consumer finds the backlog and the new queues at once; then its leader is killed."""
    topic = f"Steps_{uuid.uuid4().hex[:6]}"
    with Cluster(tmp_path / "cluster") as cluster:
        client = java_client(version, cluster, tmp_path)
        with (
            sync.Admin(cluster.name_server) as admin,
            sync.Producer("python", cluster.name_server) as producer,
            client.session() as session,
        ):
            admin.create_topic(topic, queues=2)
            for number in range(COUNT):
                if number == COUNT // 2:
                    asyncio.run(add_queues(cluster.name_server, topic))
                producer.send(topic, str(number), key=f"k{number % 7}")
            session.begin(f"orderly,as=first,topic={topic},group=G,assigned=client")

            def seen() -> dict[int, int]:
                events = [e for e in list(session.report.events) if e["event"] == "received"]
                return {int(e["body"]): e["queue"] for e in events}

            session.until(lambda: len(seen()) > COUNT // 4, 60, "the first messages")
            cluster.kill9(wait_until(cluster.leader, 10, "a leader"))
            session.until(lambda: len(seen()) == COUNT, 120, "all messages")
            session.end("first")
        assert max(seen().values()) >= 2
        for key in range(7):
            assert [n for n in seen() if n % 7 == key] == list(range(key, COUNT, 7))

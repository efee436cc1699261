"""Delayed messages, timer messages and retries with the official Java clients."""

import uuid
from pathlib import Path

import pytest

from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from tests.interop import jvm
from tests.interop.conftest import unavailable
from tests.interop.java_client import JavaClient
from tests.support import wait_until
from tests.support.cluster import Cluster, Node, ask

pytestmark = pytest.mark.interop

KINDS = 6
# Delay of the first redelivery with a client's default settings.
RETRY_MS = 10_000


def _has_refused(leader: Node) -> bool:
    """Whether the message that the consumer refuses waits at the broker, with delay level 3."""
    queue = {"topic": "SCHEDULE_TOPIC_XXXX", "queueId": "2"}
    return ask(leader.address, request(RequestCode.GET_MAX_OFFSET, queue)).ext["offset"] == "1"


@pytest.mark.parametrize("version", ["4.9.5", "5.3.3", "5.5.0"])
def test_delays_through_a_killed_leader(jdk: None, tmp_path: Path, version: str) -> None:
    """Nothing is early, nothing is lost, and each message is in its topic once.

    A recalled message is not there.
    """
    try:
        jvm.driver_classes(version)
    except jvm.JavaMissingError as e:
        unavailable(str(e))
    topic = f"Delay_{uuid.uuid4().hex[:6]}"
    with Cluster(tmp_path / "cluster") as cluster:
        client = JavaClient(version, cluster.name_server, tmp_path)
        with client.session() as session:
            recall = ",recall=true" if version > "5" else ""
            session.begin(f"delayed,topic={topic},group=G_{topic}{recall}")
            session.until(lambda: len(session.report.of("sent", "delayed")) == KINDS, 30, "sends")
            leader = wait_until(cluster.leader, 10, "a leader")
            wait_until(lambda: _has_refused(leader), 30, "the refused message")
            cluster.kill9(leader)
            session.wait("delayed", 60)
            session.run(f"pull,topic={topic},group=P_{topic}")
        report = session.report
        assert all(e["msgId"] == e["sent"] for e in report.of("recalled", "delayed"))
        assert len(report.of("recalled", "delayed")) == bool(recall)
        assert [e["complete"] for e in report.of("consumed", "delayed")] == [True]
        delivered = report.of("delivered", "delayed")
        sent = report.bodies("sent", "delayed")
        assert sorted({e["body"] for e in delivered}) == sent
        assert min(e["late"] for e in delivered) >= 0
        (retried,) = (e for e in delivered if e["reconsumeTimes"] == 1)
        assert retried["late"] >= RETRY_MS
        assert report.bodies("received", "pull") == sent

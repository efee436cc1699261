"""Official consumers that are frozen while their topic is deleted, created again and refilled."""

import signal
import uuid
from pathlib import Path

import pytest

from ledgermq import sync
from tests.interop import jvm
from tests.interop.conftest import unavailable
from tests.interop.java_client import DrivenClient, JavaClient, Session
from tests.interop.old_clients import ClientMissingError, CppClient, GoClient
from tests.support import go
from tests.support.cluster import Cluster

pytestmark = pytest.mark.interop

CLIENTS = [(JavaClient, "4.9.5"), (JavaClient, "5.3.3"), (GoClient, "2.1.2"), (CppClient, "0.4.4")]


@pytest.mark.parametrize(("kind", "version"), CLIENTS)
def test_it_gets_all_messages_of_the_new_topic(
    cluster: Cluster, tmp_path: Path, kind: type[DrivenClient], version: str
) -> None:
    try:
        client = kind(version, cluster.name_server, tmp_path)
        if kind is JavaClient:
            jvm.driver_classes(version)
    except (go.GoMissingError, jvm.JavaMissingError, ClientMissingError) as e:
        unavailable(str(e))
    topic = f"Outlived_{uuid.uuid4().hex[:8]}"
    old, new = [f"old{i}" for i in range(5)], [f"new{i}" for i in range(20)]
    with (
        sync.Admin(cluster.name_server) as admin,
        sync.Producer("outlived", cluster.name_server) as producer,
    ):
        admin.create_topic(topic, queues=1)
        with client.running(f"consume,topic={topic},group=G_{topic},count=0") as process:
            session = Session(process)

            def received() -> set[str]:
                return set(session.report.bodies("received", "consume"))

            producer.send_many(topic, old)
            session.until(lambda: received() == set(old), 60, "the old messages")
            process.send_signal(signal.SIGSTOP)
            try:
                producer.send(topic, "ends the held pull")
                admin.delete_topic(topic)
                admin.create_topic(topic, queues=1)
                producer.send_many(topic, new)
            finally:
                process.send_signal(signal.SIGCONT)
            session.until(lambda: received() >= set(new), 90, "the new messages")

"""Celery with its own workers, while brokers and workers are killed."""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from importlib import import_module
from pathlib import Path
from types import ModuleType

import pytest
from celery import chord, group
from kombu.exceptions import OperationalError

from ledgermq import ClientError, sync
from ledgermq.celery_transport.link import links
from ledgermq.testing import SyncCluster, cluster
from tests.drill.celery_workers import APP, ONE_AT_A_TIME, Workers
from tests.drill.fast_try import ROOT
from tests.support import wait_until
from tests.unit.docs.blocks import blocks_of

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def brokers() -> Iterator[SyncCluster]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYTHONPATH", str(ROOT))
        with cluster() as running:
            yield running


@pytest.fixture
def workers(brokers: SyncCluster, tmp_path: Path) -> Iterator[Workers]:
    """Each test has a virtual host."""
    brokers.restart()
    found = Workers(tmp_path, f"ledgermq://{brokers.nameserver}/{tmp_path.name}")
    yield found
    found.close()


@pytest.fixture
def tasks(workers: Workers, monkeypatch: pytest.MonkeyPatch) -> Iterator[ModuleType]:
    """The tasks, as another program sends them."""
    for name in ("DRILL_BROKER", "DRILL_NOTES"):
        monkeypatch.setenv(name, workers.environment[name])
    monkeypatch.delitem(sys.modules, APP, raising=False)
    yield import_module(APP)
    links.close()


def test_no_task_is_lost_or_runs_twice_when_the_leader_is_killed(
    brokers: SyncCluster, workers: Workers, tasks: ModuleType
) -> None:
    workers.start()
    for n in range(400):
        if n == 150:
            brokers.kill_leader()
        tasks.count.delay(n)
    assert set(workers.wait_for(400).values()) == {1}


def test_program_of_the_page_and_questions_from_another_process(
    brokers: SyncCluster, tmp_path: Path
) -> None:
    """Another process reaches the workers, before and after the leader is killed."""
    brokers.restart()
    [program] = [b for b in blocks_of(ROOT / "docs" / "celery.md") if b.language == "python"]
    text = program.text.replace("localhost:9876", brokers.nameserver)
    (tmp_path / program.file_name).write_text(text)
    found = Workers(tmp_path, "", "tasks")
    try:
        found.start()
        send = [sys.executable, "-P", program.file_name]
        printed = subprocess.check_output(send, cwd=tmp_path, env=found.environment, timeout=60)
        assert printed == b"5\n"
        found.ping()
        brokers.kill_leader()
        found.ping()
    finally:
        found.close()


def test_batches_outlive_a_killed_leader_and_a_killed_worker(
    brokers: SyncCluster, workers: Workers, tasks: ModuleType
) -> None:
    killed = workers.start()
    workers.start()
    with tasks.app.producer_or_acquire() as producer, producer.batch(max_size=50):
        for n in range(300):
            if n == 120:
                brokers.kill_leader()
            tasks.slow.apply_async([n, 0.05], producer=producer)
    wait_until(lambda: len(workers.noted()) > 100)
    os.killpg(killed.pid, signal.SIGKILL)
    # Some may run twice: the worker was killed between their end and their acknowledgement.
    workers.wait_for(300)


def test_a_long_task_runs_once_while_the_leader_changes(
    brokers: SyncCluster, workers: Workers, tasks: ModuleType
) -> None:
    workers.start()
    workers.start()
    tasks.slow.delay(0, 15)  # more than twice its invisible time
    wait_until(workers.noted)
    brokers.kill_leader()
    workers.wait_for(1)
    time.sleep(7)  # another delivery would come now
    assert workers.noted() == {"begin 0": 1, "0": 1}


def test_the_next_worker_continues_at_once(workers: Workers, tasks: ModuleType) -> None:
    first = workers.start()
    for n in range(16):
        tasks.slow.delay(n, 0.5)
    wait_until(workers.noted)
    first.terminate()
    assert first.wait(60) == 0
    begun_s = time.monotonic()
    workers.start()
    assert set(workers.wait_for(16).values()) == {1}
    assert time.monotonic() - begun_s < 60


def test_a_refused_task_never_becomes_a_dead_letter(
    brokers: SyncCluster, workers: Workers, tasks: ModuleType
) -> None:
    workers.start()
    tasks.refuse.delay()
    wait_until(lambda: workers.noted()["refused"] > 40)
    with sync.Admin(brokers.nameserver) as admin:
        assert not [topic for topic in admin.topics() if topic.startswith("%DLQ%")]


def test_priority_outlives_a_countdown_a_killed_leader_and_a_retry(
    brokers: SyncCluster, workers: Workers, tasks: ModuleType
) -> None:
    tasks.app.conf.task_queue_max_priority = 9
    for _ in range(100):
        tasks.step.delay("low")
    workers.start(*ONE_AT_A_TIME)
    tasks.step.apply_async(["urgent"], {"retries": 1}, priority=9, countdown=1)
    brokers.kill_leader()
    with sync.Admin(brokers.nameserver) as admin:
        topic = f"{workers.notes.parent.name}-celery"

        def is_due() -> bool:
            with suppress(ClientError):  # no leader yet
                return any(q.queue_id == 9 and end for q, end in admin.offsets(topic).items())
            return False

        wait_until(is_due, what="the end of the countdown")
    first, retry = workers.run_steps(102, "urgent")
    assert max(first, retry - first) <= 3


def test_times_and_remote_control(workers: Workers, tasks: ModuleType) -> None:
    workers.start()
    begun_s = time.time()
    assert tasks.again.delay().get(timeout=60) - begun_s >= 1
    revoked = tasks.count.apply_async([0], countdown=8)
    revoked.revoke()
    wait_until(lambda: revoked.id in workers.ask("inspect", "revoked"))
    workers.start()  # learns from its neighbour what is revoked
    answers = workers.ask("inspect", "revoked")
    assert answers.count(revoked.id) == 2
    tasks.count.apply_async([1], countdown=2)
    sent_s = time.time()
    wait_until(lambda: workers.noted()["1"])
    assert time.time() - sent_s >= 1.5
    wait_until(lambda: time.time() > begun_s + 20)
    assert workers.noted() == {"1": 1}
    assert "celery" in workers.ask("inspect", "active_queues")


def test_control_and_events_after_the_leader_is_killed(
    brokers: SyncCluster, workers: Workers, tasks: ModuleType
) -> None:
    workers.start("-E")
    brokers.kill_leader()
    assert "1 node online" in workers.ask("status", "-t", "5")
    assert tasks.app.control.add_consumer("more", reply=True, limit=1, timeout=60)
    due = datetime.now(UTC) + timedelta(seconds=2)
    running = tasks.slow.apply_async([0, 600], queue="more", eta=due)
    wait_until(workers.noted)
    assert datetime.now(UTC) >= due
    revoked: list[dict[str, object]] = []
    with tasks.app.connection() as connection:
        receiver = tasks.app.events.Receiver(connection, {"task-revoked": revoked.append})
        events = receiver.itercapture(timeout=60)
        next(events)  # from now on the receiver has its queue
        running.revoke(terminate=True)
        wait_until(lambda: revoked or next(events))
        events.close()
    assert (revoked[0]["uuid"], revoked[0]["terminated"]) == (running.id, True)


def test_groups_and_chords(
    workers: Workers, tasks: ModuleType, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    backend = workers.environment["CELERY_RESULT_BACKEND"] = tmp_path.as_uri()
    monkeypatch.setenv("CELERY_RESULT_BACKEND", backend)
    workers.start()
    parts = [tasks.total.s([n, 1]) for n in range(3)]
    assert group(parts).delay().get(timeout=60) == [1, 2, 3]
    assert chord(parts)(tasks.total.s()).get(timeout=60) == 6


def test_all_brokers_away_for_a_while(
    brokers: SyncCluster, workers: Workers, tasks: ModuleType
) -> None:
    workers.start()
    tasks.count.delay(0)
    workers.wait_for(1)
    for name in (*brokers.nodes, "namesrv"):
        brokers.kill(name)
    impatient = tasks.app.connection_for_write(transport_options={"send_timeout": 1})
    with pytest.raises(OperationalError, match="no response in 1 s"), impatient:
        tasks.count.apply_async([1], connection=impatient)
    brokers.restart()
    tasks.count.delay(1)
    assert set(workers.wait_for(2).values()) == {1}
    workers.ping()

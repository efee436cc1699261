"""Which requeued tasks a worker reports."""

import json
from types import SimpleNamespace

import pytest

pytest.importorskip("kombu")

from ledgermq.celery_transport.requeues import Requeues

BODY = json.dumps({"headers": {"task": "report", "id": "7"}})
TASK = SimpleNamespace(msg_id="A", topic="celery", body=BODY)


def requeued(*times_ms: int) -> Requeues:
    requeues = Requeues()
    for now_ms in times_ms:
        requeues.add(TASK, now_ms)
    return requeues


def test_a_task_is_reported_from_its_third_requeue_to_its_end():
    assert requeued(0, 20_000).report({"A"}, 21_000) == []
    requeues = requeued(0, 20_000, 40_000)
    [found] = requeues.report((), 60_000)
    assert (found.lasted_ms, "report[7] 3 times" in found.detail) == (40_000, True)
    assert requeues.report((), 90_000) == []  # another worker has finished it
    assert requeues.report({"A"}, 90_000) == [found]
    requeues.remove(TASK)
    assert requeues.report((), 60_000) == []


def test_the_long_run_after_a_few_requeues_does_not_count():
    assert requeued(0, 10, 20).report({"A"}, 600_000)[0].lasted_ms == 20

"""The tasks of the Celery drills, for workers and senders.

None is shared with other applications: each test imports this module anew.
"""

import os
import sys
import time
from pathlib import Path
from typing import Any

from celery import Celery
from celery.exceptions import Reject

import ledgermq.celery  # noqa: F401 (makes the URL known)

app = Celery("drill", broker=os.environ["DRILL_BROKER"], backend="rpc://")
app.conf.update(
    broker_connection_retry_on_startup=True,
    broker_transport_options={"invisible": 6},
    worker_cancel_long_running_tasks_on_connection_loss=False,
)


def note(text: object) -> None:
    """Write one line, which no other process can cut."""
    with Path(os.environ["DRILL_NOTES"]).open("ab", buffering=0) as notes:
        notes.write(f"{text}\n".encode())


@app.task(shared=False, ignore_result=True)
def count(number: int) -> None:
    note(number)


@app.task(shared=False, ignore_result=True, acks_late=True, reject_on_worker_lost=True)
def slow(number: int, seconds: float) -> None:
    note(f"begin {number}")
    time.sleep(seconds)
    note(number)


def _block(seconds: float) -> None:
    """Wait without yielding to other greenlets, as a call into a C library does."""
    monkey = sys.modules.get("gevent.monkey")
    note("begin")
    (monkey.get_original("time", "sleep") if monkey else time.sleep)(seconds)
    note("end")


block = app.task(_block, name="block", shared=False, ignore_result=True)
block_late = app.task(_block, name="block_late", shared=False, ignore_result=True, acks_late=True)


@app.task(shared=False)
def now() -> float:
    return time.time()


@app.task(shared=False)
def total(numbers: list[int]) -> int:
    return sum(numbers)


@app.task(shared=False, bind=True)
def again(self: Any) -> float:
    if not self.request.retries:
        raise self.retry(countdown=1)
    return time.time()


@app.task(shared=False, ignore_result=True, acks_late=True)
def refuse() -> None:
    note("refused")
    raise Reject("not now", requeue=True)


@app.task(shared=False, ignore_result=True, acks_late=True, bind=True)
def step(self: Any, name: str, *, retries: int = 0) -> None:
    """Run once the file `go` exists beside the notes, after some retries."""
    while not Path(os.environ["DRILL_NOTES"]).with_name("go").exists():
        time.sleep(0.02)
    note(name)
    if self.request.retries < retries:
        raise self.retry(countdown=0)

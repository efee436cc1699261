"""Lets `send` notice a missing sender, by a rare look at the tables.

A query in the application's transaction could abort it, wait for a lock, or see an old snapshot.
So the look has a thread and a connection of its own. SQLite is the opposite: a second connection
could delay the commit, while the insert has already taken the only lock.
"""

import atexit
from collections.abc import Callable, Hashable
from concurrent import futures
from functools import partial
from typing import Final

from ledgermq.base.clock import mono_ms, wall_ms
from ledgermq.base.last_entries import LastEntries
from ledgermq.base.log_once import LogOnce
from ledgermq.base.logger import get_logger
from ledgermq.base.threads import start_thread
from ledgermq.client.outbox import metric
from ledgermq.client.outbox.rows import State

from . import engines, store
from .callers import Caller

log = get_logger(__name__)

LOOK_MS: Final = 60_000
UNATTENDED_S: Final = 60
_WARN_AGAIN_MS: Final = 600_000
_EXIT_WAIT_S: Final = 1
_MAX_DATABASES: Final = 1000

# These belong to the process, because a program may create an `Outbox` for each request.
_next_ms = LastEntries[Hashable, int](_MAX_DATABASES)
_looks = LastEntries[Hashable, futures.Future[None]](_MAX_DATABASES)
_once = LogOnce(log, _WARN_AGAIN_MS)


def after_insert(caller: Caller) -> None:
    """Look at the caller's database if that is due; never raise, and never wait."""
    identity, now_ms = caller.identity, mono_ms()
    if now_ms < _next_ms.get(identity, now_ms):
        return
    _next_ms.put(identity, now_ms + LOOK_MS)
    try:
        if caller.vendor == "sqlite":
            _look(identity, caller.read_state)
        elif (identity not in _looks or _looks[identity].done()) and (
            engine := caller.other_engine()
        ):
            read = partial(engines.run_once, engine, store.read_state)
            _looks.put(identity, start_thread("ledgermq outbox", partial(_look, identity, read)))
    except Exception as e:  # noqa: BLE001 (the application's transaction must go on)
        _log_failure(e)


def _look(identity: Hashable, read: Callable[[], State]) -> None:
    try:
        state = read()
    except Exception as e:  # noqa: BLE001 (drivers have their own classes)
        _log_failure(e)
        return
    now_ms = wall_ms()
    metric.report("writer", identity, state.age_s(now_ms), valid_ms=2 * LOOK_MS)
    if (unattended_s := state.unattended_s(now_ms)) >= UNATTENDED_S:
        _once.warning(
            "no outbox sender has worked for %d s, so messages wait in the table ledgermq_outbox."
            " Run an OutboxSender or `manage.py send_outbox`; if one runs, read its log",
            unattended_s,
            key=identity,
        )


def _log_failure(error: Exception) -> None:
    log.info("the outbox cannot see whether a sender runs: %s", engines.describe(error))


@atexit.register
def wait_for_looks() -> None:
    """Give the look of a short program the time for its warning."""
    futures.wait([*_looks.values()], _EXIT_WAIT_S)

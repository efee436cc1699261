"""Outages, and the bad messages that look like one, in a simulated batch worker."""

import random
import sqlite3
import ssl
from itertools import takewhile
from types import SimpleNamespace

import pytest

from ledgermq import Reject, Retry
from ledgermq.client.consumer.handlers.retry_rules import RetryRules
from ledgermq.client.consumer.handlers.splits import DOUBT_S, MAX_PAUSE_S, Splits

RULES = RetryRules("G", max_retries=16, retry_delay_s=1)


def rows(count, retries=0):
    messages = (SimpleNamespace(msg_id=n, reconsume_times=retries) for n in range(count))
    return [SimpleNamespace(message=message, max_batch=0) for message in messages]


def drain(ready, error_of):
    """Return time, ids and error of each call; a message that fails alone leaves."""
    splits, now_s, calls = Splits(RULES), 0.0, []
    while ready:
        size = ready[0].max_batch or 500
        batch = [*takewhile(lambda row: row.max_batch == ready[0].max_batch, ready[:size])]
        if splits.is_backing_off:
            assert splits.probe_s <= now_s + MAX_PAUSE_S
            now_s = max(now_s, splits.probe_s)
            ready.remove((batch := [splits.choose_probe(ready, now_s)])[0])
        else:
            del ready[: len(batch)]
        ids = {row.message.msg_id for row in batch}
        calls.append((now_s, ids, error := error_of(ids, now_s)))
        if error is None:
            splits.succeeded(batch)
        else:
            splits.failed(batch, error, now_s)
            ready[:0] = batch if len(batch) > 1 else []
    return calls


def wrapped(cause):
    error = RuntimeError()
    error.__cause__ = cause
    return error


OUTAGES = ConnectionError(), TimeoutError(), sqlite3.OperationalError(), ssl.CertificateError()


@pytest.mark.parametrize("error", [*OUTAGES, RuntimeError()])
def test_an_outage_costs_few_calls_and_full_batches_follow(error):
    calls = drain(rows(3000), lambda _, now_s: error if now_s < 60 else None)
    assert len(calls) < 70
    assert calls[-1][0] <= 60 + MAX_PAUSE_S


@pytest.mark.parametrize("error", [*OUTAGES, OSError(), Retry(), wrapped(BrokenPipeError())])
def test_a_long_outage_keeps_the_longest_pause(error):
    calls = drain(rows(500), lambda _, now_s: error if now_s < 600 else None)
    assert len(calls) < 70 + 600 / MAX_PAUSE_S


@pytest.mark.parametrize("error", [RuntimeError(), AttributeError(), FileNotFoundError()])
def test_whole_batches_with_an_unknown_error_do_not_take_hours(error):
    assert drain(rows(1000), lambda *_: error)[-1][0] < DOUBT_S + 40


@pytest.mark.parametrize(
    "bad",
    [
        {0},
        range(0, 1000, 2),
        range(300),
        range(600, 1000),
        random.Random(1).sample(range(1000), 300),
    ],
)
def test_bad_messages_are_isolated_with_hardly_a_pause(bad):
    bad = set(bad)
    calls = drain(rows(1000), lambda ids, _: RuntimeError() if ids & bad else None)
    assert {min(ids) for _, ids, error in calls if error and len(ids) == 1} == bad
    assert calls[-1][0] < 1


@pytest.mark.parametrize(("retries", "error"), [(0, Reject()), (1, RuntimeError())])
def test_rejections_and_retries_never_pause(retries, error):
    assert drain(rows(100, retries), lambda *_: error)[-1][0] == 0


@pytest.mark.parametrize("error", [UnicodeError(), KeyError(), sqlite3.IntegrityError()])
def test_whole_batches_of_invalid_data_never_pause(error):
    assert drain(rows(1000), lambda *_: error)[-1][0] == 0


@pytest.mark.parametrize(
    ("error", "retries", "chosen"), [(Retry(), 1, 1), (Retry(), 9, 0), (OSError(), 1, 0)]
)
def test_a_message_that_has_waited_after_retry_is_the_next_probe(error, retries, chosen):
    splits = Splits(RULES)
    for row in rows(3):
        splits.failed([row], error, 0)
    assert splits.choose_probe(rows(1, retries) + rows(9), 0).message.reconsume_times == chosen


@pytest.mark.parametrize(("delay", "waits"), [(None, 1), (7, 7), (600, 60)])
def test_a_batch_waits_after_retry_until_a_part_has_succeeded(delay, waits):
    splits, batch = Splits(RULES), rows(8)
    assert splits.failed(batch, Retry(delay), 0) == waits
    assert splits.failed(batch[:4], Retry(delay), 0) == waits
    splits.succeeded(batch[4:])
    assert splits.failed(batch[:2], Retry(delay), 0) == 0


def test_a_returned_message_keeps_the_size_of_its_part():
    splits, (again,) = Splits(RULES), rows(1)
    splits.failed(rows(8), TimeoutError(), 0)
    assert splits.restore_limit(again)
    assert again.max_batch == 1


def test_a_few_good_messages_among_bad_ones_are_found_soon():
    calls = drain(rows(1000), lambda ids, _: OSError() if any(n % 10 for n in ids) else None)
    assert calls[-1][0] < 10


@pytest.mark.parametrize(("delay", "pause_s"), [(0, 0.1), (0.5, 0.5), (60, MAX_PAUSE_S)])
def test_probes_soon_follow_the_delay_of_a_retry(delay, pause_s):
    calls = drain(rows(15), lambda *_: Retry(delay))
    assert calls[-1][0] - calls[-2][0] == pytest.approx(pause_s)

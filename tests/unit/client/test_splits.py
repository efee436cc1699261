"""Outages, and the bad messages that look like one, in a simulated batch worker."""

import random
import sqlite3
import ssl
from collections import Counter
from itertools import takewhile
from types import SimpleNamespace

import pytest

from ledgermq import Reject, Retry
from ledgermq.client.consumer.handlers.back_off import CALLS_PER_S, BackOff
from ledgermq.client.consumer.handlers.retry_rules import RetryRules
from ledgermq.client.consumer.handlers.splits import MAX_PAUSE_S, Splits

RULES = RetryRules("G", max_retries=16, retry_delay_s=1)


def rows(count, retries=0):
    messages = (SimpleNamespace(msg_id=n, reconsume_times=retries) for n in range(count))
    return [SimpleNamespace(message=message, max_batch=0) for message in messages]


def drain(ready, error_of):
    """Return time, ids and error of each call; a message that fails alone leaves."""
    splits, now_s, calls = Splits(RULES), 0.0, []
    back_off = BackOff(RULES.max_retries, splits.split_of)
    while ready:
        size = ready[0].max_batch or 500
        batch = [*takewhile(lambda row: row.max_batch == ready[0].max_batch, ready[:size])]
        if back_off.is_active:
            now_s = max(now_s, back_off.call_s)
            ready[:], size, _ = back_off.choose(ready, now_s)
            batch, ready[:] = ready[: min(size, 500)], ready[min(size, 500) :]
        elif splits.is_probing:
            assert splits.probe_s <= now_s + MAX_PAUSE_S
            now_s = max(now_s, splits.probe_s)
            ready.remove((batch := [splits.choose_probe(ready, now_s)])[0])
        else:
            del ready[: len(batch)]
        ids = {row.message.msg_id for row in batch}
        calls.append((now_s, ids, error := error_of(ids, now_s)))
        if error is None:
            splits.succeeded(batch)
            back_off.end(batch)
        else:
            splits.failed(batch, error, now_s)
            back_off.failed(batch, error, now_s)
            ready[:0] = batch if len(batch) > 1 else []
    return calls


OUTAGES = ConnectionError(), TimeoutError(), sqlite3.OperationalError(), ssl.CertificateError()


@pytest.mark.thorough
@pytest.mark.parametrize("error", [*OUTAGES, RuntimeError()])
def test_an_outage_costs_few_calls_and_full_batches_follow(error):
    calls = drain(rows(3000), lambda _, now_s: error if now_s < 8 else None)
    failed = sum(error is not None for *_, error in calls)
    assert failed <= 150
    assert len(calls) - failed < 30
    assert calls[-1][0] < 8.1


def test_retry_keeps_the_longest_pause():
    calls = drain(rows(500), lambda _, now_s: Retry() if now_s < 600 else None)
    assert len(calls) < 70 + 600 / MAX_PAUSE_S


@pytest.mark.parametrize("error", [*OUTAGES, RuntimeError()])
@pytest.mark.parametrize("good", [{300}, {150}, set(range(300, 400))])
def test_300_bad_messages_delay_good_ones_by_less_than_30_s(error, good):
    calls = drain(rows(300 + len(good)), lambda ids, _: error if ids - good else None)
    assert {n for at_s, ids, error in calls if at_s < 30 and not error for n in ids} == good


@pytest.mark.parametrize(("count", "retries"), [(50, {3}), (1, {17})])
def test_retries_are_two_minutes_apart_unless_few_messages_fail(count, retries):
    back_off, ready, used = BackOff(16, bool), rows(count), Counter()
    for _ in range(12):
        back_off.failed(rows(2), OSError(), 0)
    for now_s in (tick / 10 for tick in range(3000)):
        ready, size, _ = back_off.choose(ready, now_s)
        if size:
            message = (row := ready.pop(0)).message
            message.reconsume_times += not back_off.failed([row], OSError(), now_s)
            used[message.msg_id] = message.reconsume_times
            ready += [row] * (message.reconsume_times <= 16)
    assert set(used.values()) == retries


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
def test_bad_messages_are_isolated_and_hardly_delay_the_others(bad):
    bad = set(bad)
    calls = drain(rows(1000), lambda ids, _: RuntimeError() if ids & bad else None)
    assert {min(ids) for _, ids, error in calls if error and len(ids) == 1} == bad
    assert max(at_s for at_s, _, error in calls if not error) < (6 if bad == set(range(300)) else 1)


@pytest.mark.parametrize(("retries", "error"), [(0, Reject()), (1, Retry())])
def test_rejections_and_retries_never_pause(retries, error):
    assert drain(rows(100, retries), lambda *_: error)[-1][0] == 0


@pytest.mark.parametrize("error", [UnicodeError(), KeyError(), sqlite3.IntegrityError()])
def test_whole_batches_of_invalid_data_never_pause(error):
    assert drain(rows(1000), lambda *_: error)[-1][0] == 0


@pytest.mark.parametrize(("error", "retries", "chosen"), [(Retry(), 1, 1), (Retry(), 9, 0)])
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


def test_a_few_good_messages_among_bad_ones_cost_less_than_one_paced_call_each():
    calls = drain(rows(1000), lambda ids, _: OSError() if any(n % 10 for n in ids) else None)
    assert calls[-1][0] < 900 / CALLS_PER_S


@pytest.mark.parametrize(("delay", "pause_s"), [(0, 0.1), (0.5, 0.5), (60, MAX_PAUSE_S)])
def test_probes_soon_follow_the_delay_of_a_retry(delay, pause_s):
    calls = drain(rows(15), lambda *_: Retry(delay))
    assert calls[-1][0] - calls[-2][0] == pytest.approx(pause_s)

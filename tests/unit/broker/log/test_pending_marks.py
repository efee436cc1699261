"""An append is acknowledged when dispatch reaches its last record, and no earlier."""

from types import SimpleNamespace

import pytest

from ledgermq.base.errors import PeerError
from ledgermq.broker.interfaces import OutgoingRecord
from ledgermq.broker.log.drafts import Drafts
from ledgermq.broker.log.pending_appends import PendingAppends, ignore
from ledgermq.broker.log.record_builder import RecordBuilder
from tests.unit.broker.fakes import BROKER

MESSAGE = OutgoingRecord("T", 0, b"x", b"", 0, 0, 0, bytes(8))
DRAFTS = Drafts(RecordBuilder(BROKER, lambda: 0), [MESSAGE] * 3)
ENCODED = SimpleNamespace(
    data=b"", units=b"", count=3, senders=2, size=300, chain=0, last=(2, 200), next_offsets={}
)
WAYS = pytest.mark.parametrize(
    "place",
    [
        pytest.param(lambda pending, done: pending.place(MESSAGE, done), id="one message"),
        pytest.param(lambda pending, done: pending.place_all(DRAFTS, done), id="batch"),
        pytest.param(lambda pending, done: pending.place_encoded(ENCODED, done), id="encoded"),
    ],
)


class Log:
    """Numbers its records; `last` is the mark of the newest."""

    last = 10

    def reserve(self, _size):
        return 0

    def reserve_batch(self, sizes):
        return [0] * len(sizes)

    def stage(self, record):
        return self.stage_batch([record])

    def stage_batch(self, records):
        return self.stage_encoded(b"", b"", len(records), 0)

    def stage_encoded(self, _data, _units, count, _chain):
        self.last += count
        return self.last


@pytest.fixture
def pending():
    appends = PendingAppends(RecordBuilder(BROKER, lambda: 0), lambda *_: 0, ignore, ignore)
    appends.log = Log()
    return appends


@WAYS
def test_an_append_is_acknowledged_with_its_last_record(pending, place):
    outcomes = []
    place(pending, outcomes.append)
    pending.reached(pending.log.last - 1)
    assert outcomes == []
    pending.reached(pending.log.last)
    assert [isinstance(outcome, PeerError) for outcome in outcomes] == [False]
    assert (pending.pending_count, pending.pending_bytes) == (0, 0)


@WAYS
def test_an_append_fails_if_its_last_record_was_not_written(pending, place):
    outcomes, error = [], PeerError(14, "the disk is full")
    place(pending, outcomes.append)
    pending.fail_after(pending.log.last, error)
    assert outcomes == []
    pending.fail_after(pending.log.last - 1, error)
    assert outcomes == [error]
    assert (pending.pending_count, pending.pending_bytes) == (0, 0)

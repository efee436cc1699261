"""Stalls of the disk are removed from an outage only where they overlap it."""

import pytest

from ledgermq.tooling.report.figures import MS, outages_by_kind
from ledgermq.tooling.report.record import Fault, RunRecord, Span
from tests.chaos import disk_stalls


@pytest.mark.parametrize(
    ("stalls_ms", "outage_ms"),
    [
        ([], 200),
        ([(20, 80), (320, 380)], 200),
        ([(120, 270)], 50),
        ([(50, 130), (200, 220), (290, 390)], 140),
    ],
    ids=["none", "outside", "inside", "across both ends"],
)
def test_an_outage_loses_only_the_time_in_which_the_disk_stalled(stalls_ms, outage_ms):
    record = RunRecord(0, ("n0",), 0)
    record.answers_ns = [ms * MS for ms in (*range(101), *range(300, 400))]
    record.faults = [Fault("stop", ("n0",), 110 * MS, 350 * MS)]
    stalls = [Span(begun * MS, ended * MS) for begun, ended in stalls_ms]

    [outages] = outages_by_kind([disk_stalls.without(stalls, record)])

    assert outages.max_ms == outage_ms

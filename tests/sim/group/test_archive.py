"""The archive in the group simulation."""

from itertools import count, islice

import pytest

from ledgermq.broker.archive import lookup
from ledgermq.broker.archive.history import ArchiveHistory
from ledgermq.broker.group.archiving.uploader import Uploader
from tests.sim.world import S

from .run import run_seed
from .run_settings import has_archive

SEEDS = list(islice(filter(has_archive, count()), 1, 9))


@pytest.mark.thorough
def test_archive_keeps_up_under_faults() -> None:
    outcome = run_seed(SEEDS[0], trouble_us=10 * S)
    assert not outcome.violation, outcome.text
    assert outcome.operations["pieces archived"]


def violations() -> set[str]:
    return {run_seed(seed, trouble_us=15 * S).violation for seed in SEEDS[:4]}


@pytest.mark.thorough
def test_runs_detect_a_piece_that_is_committed_without_its_objects(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    put = Uploader._put

    async def skip_data(self, encoded) -> None:
        if "/data/" not in encoded.name:
            await put(self, encoded)

    monkeypatch.setattr(Uploader, "_put", skip_data)
    assert "pieces_are_stored" in violations()


@pytest.mark.thorough
def test_runs_detect_uploads_of_uncommitted_entries(monkeypatch: pytest.MonkeyPatch) -> None:
    put_tails = Uploader._put_tails
    monkeypatch.setattr(
        Uploader, "_put_tails", lambda self, _last: put_tails(self, self._log.ledger.end_index)
    )
    seeds = (run_seed(seed).violation for seed in SEEDS)
    assert "uploads_are_committed" in seeds


@pytest.mark.thorough
def test_runs_detect_reads_that_trust_an_incomplete_catalog(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(lookup, "_may_hide", lambda *_: False)
    monkeypatch.setattr(ArchiveHistory, "is_complete", lambda *_: False)
    assert "old_reads_skip_nothing" in (run_seed(seed).violation for seed in SEEDS)

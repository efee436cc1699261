"""Marks the damaged messages of a master as lost, and reports each of them once.

The file only prevents a second report. After a start, a record counts as lost again only when it
fails its checks again, so an operator can put an intact log file back.
"""

import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import groupby
from typing import Final

import msgspec

from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.log.damage import LostRecord
from ledgermq.broker.queues.queue_batches import QueueKey
from ledgermq.broker.queues.queue_table import ConsumeQueues
from ledgermq.dledger.disk import read_file, replace_file
from ledgermq.dledger.host import Host
from ledgermq.remoting.bodies.store_reports import StoreKind

from .commit_log import CommitLog

log = logging.getLogger(__name__)

_REPORTED_MS: Final = 3_600_000
_MAX_KEPT, _MAX_SHOWN = 1000, 5


class _Report(msgspec.Struct):
    """Consecutive messages of a queue, or a parcel's directory; see docs/internals/formats.md."""

    topic: str
    queue_id: int
    offsets: tuple[int, int]
    places: tuple[int, int]
    first_pos: int | None
    found_ms: int
    text: str


class LostRecords:
    """The damaged records that this broker has given up."""

    def __init__(
        self,
        config: BrokerConfig,
        host: Host,
        commit_log: CommitLog,
        queues: ConsumeQueues,
        *,
        slaves: Callable[[], Sequence[str]],
        on_loss: Callable[[], None],
    ) -> None:
        """Read the earlier reports; `slaves` names those that have copied this log."""
        self._path = config.store_path_root_dir / "config" / "lostRecords.json"
        self._host = host
        self._log = commit_log
        self._queues = queues
        self._slaves = slaves
        self._on_loss = on_loss
        self._reports: list[_Report] = []
        with suppress(OSError, msgspec.DecodeError):  # the losses are then reported again
            data = read_file(host.disk, self._path) or b"[]"
            self._reports = msgspec.json.decode(data, type=list[_Report])

    def mark_removed(self) -> None:
        """Mark the reported messages whose files are removed; call it when the queues are open."""
        for report in (r for r in self._reports if r.places[1] < self._log.begin_pos):
            queue = self._queues.find(report.topic, report.queue_id)
            if queue is not None and report.offsets[1] <= queue.min_offset:
                queue.lose(range(*report.offsets))

    def lose(self, key: QueueKey, records: Sequence[LostRecord]) -> None:
        """Let all reads pass some messages; see `OnLoss`."""
        queue, known = self._queues.get(*key), self._reports_of(key)
        for record in records:
            queue.lose(range(record.offset, record.offset + 1))
        new = [r for r in records if not any(low <= r.pos <= high for low, high in known)]
        for _, numbered in groupby(enumerate(new), lambda pair: pair[1].offset - pair[0]):
            some = [record for _, record in numbered]
            first, last = some[0], some[-1]
            what = (
                f"the messages at offsets {first.offset} to {last.offset} of {{}} are lost"
                if some[1:]
                else f"the message at offset {first.offset} of {{}} is lost"
            ).format(f"topic {key[0]}, queue {key[1]}")
            offsets = first.offset, last.offset + 1
            self._report(key, offsets, (first.pos, last.pos), first.first_pos, what)
        self._changed(has_news=bool(new))

    def lose_directory(self, key: QueueKey, pos: int, intact: int) -> None:
        """Report the parcel at a position, which names its messages no longer."""
        if is_new := (pos, pos) not in self._reports_of(key):
            what = f"a parcel has {intact} intact messages left, and any others are lost"
            self._report(key, (0, 0), (pos, pos), None, what)
        self._changed(has_news=is_new)

    def _reports_of(self, key: QueueKey) -> list[tuple[int, int]]:
        return [r.places for r in self._reports if (r.topic, r.queue_id) == key]

    def _report(
        self,
        key: QueueKey,
        offsets: tuple[int, int],
        places: tuple[int, int],
        first_pos: int | None,
        what: str,
    ) -> None:
        path, at = self._log.segments.path_of(places[0]), places[0] % self._log.segment_bytes
        text = f"{what}, because {path} has a damaged record at byte {at}"
        log.error("%s%s. Check the disk, and see mqadmin doctor", text, self._copies())
        self._reports.append(_Report(*key, offsets, places, first_pos, self._host.wall_ms(), text))
        del self._reports[:-_MAX_KEPT]

    def _copies(self) -> str:
        names = " or ".join(self._slaves()[:_MAX_SHOWN])
        return f". The slave {names} may have an intact copy" if names else ""

    def _changed(self, *, has_news: bool) -> None:
        self._on_loss()
        if has_news:
            with suppress(OSError):  # after a start, the losses are then reported again
                replace_file(self._host.disk, self._path, msgspec.json.encode(self._reports))

    def recent(self) -> dict[StoreKind, str]:
        """Return the reports of the last hour, for `mqadmin doctor`."""
        recent = [r for r in self._reports if self._host.wall_ms() - r.found_ms < _REPORTED_MS]
        if not (shown := recent[-_MAX_SHOWN:]):
            return {}
        more = [f"the log has {len(recent) - len(shown)} further reports"] * (recent != shown)
        positions = (str(r.first_pos) for r in shown if r.first_pos is not None)
        return {
            StoreKind.LOST_RECORDS: "; ".join([*(r.text for r in shown), *more]) + self._copies(),
            StoreKind.LOST_POSITIONS: " ".join(positions),
        }

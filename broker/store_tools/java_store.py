"""Reads the store of a stopped node of a Java DLedger group; no file is changed.

Layout: docs/internals/upstream/message-format.md §9. Topics, groups and offsets are in
`config/*.json`.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import NamedTuple

from ledgermq.base.errors import PeerError
from ledgermq.broker.queues.consume_queue import UNIT_BYTES, unpack_unit
from ledgermq.broker.standalone.java_features import unreadable_parts
from ledgermq.dledger.errors import CallerError
from ledgermq.remoting.bodies.base import Body

from .log_files import LogFiles

# The size in Java's filler units, which precede a queue's first message.
_NO_SIZE = 0x7FFFFFFF
# Java writes the other tables only once they have a row.
_ALWAYS_WRITTEN = ("topics", "consumerOffset")


class QueueFiles(NamedTuple):
    """The bounds of a consume queue, read from its files.

    Attributes:
        first_pos: physical offset of its first message; None: its files are empty, or the first
            messages have expired.
        end: its next offset.
    """

    topic: str
    queue_id: int
    first_pos: int | None
    end: int


@dataclass(frozen=True)
class JavaStore:
    """One node's store; `folder` is its storePathRootDir."""

    folder: Path

    @cached_property
    def node(self) -> Path:
        """The folder with the node's log.

        Raises:
            CallerError: there is not exactly one, or the store also has a standalone commitlog.
        """
        found = [path for path in self.folder.glob("dledger-*") if (path / "data").is_dir()]
        if len(found) != 1:
            raise CallerError(
                f"{self.folder} has the logs of {len(found)} nodes of a group, not of one. Name the"
                " storePathRootDir of a Java broker with enableDLegerCommitLog=true"
            )
        if any((self.folder / "commitlog").glob("*")):
            raise CallerError(
                f"{self.folder} also has a standalone commitlog, from before the group. Migrate its"
                " topics online: ledgermq move"
            )
        return found[0]

    @cached_property
    def log(self) -> LogFiles:
        """The files of the log."""
        return LogFiles(self.node / "data")

    def check_readable(self) -> None:
        """Reject a store with data that an import would omit.

        Raises:
            CallerError: the text names each such part and the next step.
        """
        if problem := unreadable_parts(self.folder):
            raise CallerError(problem)

    def table[B: Body](self, name: str, kind: type[B]) -> B:
        """Read `config/NAME.json`, or its backup if it is damaged or missing.

        Raises:
            CallerError: neither can be read.
        """
        path = self.folder / "config" / f"{name}.json"
        problems = []
        for one in (path, path.with_name(f"{path.name}.bak")):
            try:
                return kind.decode(one.read_bytes())
            except FileNotFoundError:
                problems.append(f"{one} is missing")
            except PeerError as e:
                problems.append(f"{one}: {e.remark}")
        if name not in _ALWAYS_WRITTEN and all(p.endswith("is missing") for p in problems):
            return kind()
        raise CallerError(
            f"{'; '.join(problems)}. Copy the whole store, or use the store of another node"
        )

    def queues(self) -> Iterator[QueueFiles]:
        """Read the bounds of each consume queue.

        The log alone shows neither the next offset of a queue whose messages have all expired, nor
        which messages belong to a topic that was deleted and created again.

        Raises:
            CallerError: the folder of the queues is missing.
        """
        folder = self.folder / "consumequeue"
        if not folder.is_dir():
            raise CallerError(
                f"{folder} is missing. Copy the whole store, or migrate online: ledgermq move look"
            )
        for queue in sorted(folder.glob("*/*")):
            files = sorted(path for path in queue.iterdir() if path.name.isdigit())
            if files:
                yield _read_queue(queue, files)


def _read_queue(queue: Path, files: list[Path]) -> QueueFiles:
    first_pos, end = None, int(files[0].name) // UNIT_BYTES
    if end == 0:
        with files[0].open("rb") as file:
            data = file.read(UNIT_BYTES)
        if len(data) == UNIT_BYTES and 0 < (unit := unpack_unit(data)).size < _NO_SIZE:
            first_pos = unit.physical_offset
    for path in reversed(files):
        # Each unit has a size, and the files are filled up with zeros.
        if used := -(-len(path.read_bytes().rstrip(b"\0")) // UNIT_BYTES):
            end = int(path.name) // UNIT_BYTES + used
            break
    return QueueFiles(queue.parent.name, int(queue.name), first_pos, end)

"""Groups in this process that have an archive, and checks of its content."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch

from ledgermq.broker.app import BrokerApp
from ledgermq.broker.archive import format as fmt
from ledgermq.broker.archive import open_store
from ledgermq.broker.archive.names import Kind, Name, parse_name
from ledgermq.broker.archive.pieces import join_piece
from ledgermq.broker.archive.store import ObjectStore
from ledgermq.broker.group import keeper
from ledgermq.broker.state.archive_state import ArchiveState
from ledgermq.dledger.store import entry
from tests.support import until
from tests.support.brokers import Brokers

# Fields of `BrokerConfig`. The folder is not used while `using` runs.
ARCHIVED: dict[str, Any] = {
    "tiered_store_file_path": Path("/unused"),
    "tiered_store_group_commit_timeout_ms": 80,
    "mapped_file_size_commit_log": 64 << 10,
    "max_message_size": 16 << 10,
}


@contextmanager
def using(store: ObjectStore) -> Iterator[None]:
    """Give this store to the brokers that start meanwhile; they take a snapshot at once."""
    with (
        patch.object(open_store, "open_store", lambda _config: store),
        patch.object(keeper, "_FIRST_SNAPSHOT_S", 0.0),
    ):
        yield


async def uploaded(group: Brokers) -> ArchiveState:
    """Wait until the archive has the whole log; return its state."""

    def is_done(app: BrokerApp) -> bool:
        uploader = app.replica.uploader
        is_quiet = app.node.ready and not app.node.pending_count
        return is_quiet and uploader is not None and uploader.is_complete

    leader: BrokerApp = await until(lambda: next(filter(is_done, group.apps.values()), None))
    assert leader.metadata.archive is not None
    return leader.metadata.archive


def names_of(objects: Mapping[str, bytes], generation: str, kind: Kind) -> list[Name]:
    """Return the objects of one kind, in the order of a listing."""
    found = map(parse_name, sorted(objects))
    return [name for name in found if name and name[:2] == (generation, kind)]


def archived_entries(
    objects: Mapping[str, bytes], state: ArchiveState, first: int = 0
) -> dict[int, bytes]:
    """Return the entries of the committed pieces and of the tails, at least from `first` on."""
    parts, name = [], state.directory
    while (parsed := parse_name(name)) and parsed.last_index >= first:
        directory = fmt.decode_directory(name, objects[name])
        parts.append(bytes(join_piece(directory, objects)))
        name = directory.previous
    tails = map(str, names_of(objects, state.generation, Kind.TAIL))
    parts += [bytes(fmt.decode_tail(tail, objects[tail]).entries) for tail in tails]
    return {h.log_index: part[at : at + h.size] for part in parts for at, h in entry.walk(part)}


def local_entries(app: BrokerApp) -> dict[int, bytes]:
    """Return the applied entries of a node's log, by index."""
    indexes = range(app.log.begin.index, app.dispatcher.applied + 1)
    return {index: app.log.ledger.read_entries(index, index, 1)[0] for index in indexes}

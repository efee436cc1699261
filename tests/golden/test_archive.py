"""An archive of format version 1, written by a group of one into a folder."""

import tarfile
from pathlib import Path

from ledgermq.broker.archive import format as fmt
from ledgermq.broker.archive.generations import ArchiveReader
from ledgermq.broker.archive.names import Kind
from ledgermq.broker.archive.piece_memory import PieceMemory
from ledgermq.broker.archive.pieces import build_piece, join_piece
from ledgermq.broker.archive.sorting import sort_entries
from ledgermq.broker.queues.queue_snapshot import decode_payload
from ledgermq.broker.state.metadata import Metadata
from ledgermq.broker.store_tools.archive_restore import restore_from_archive
from ledgermq.dledger.store import entry
from ledgermq.remoting.message.record import decode_record
from ledgermq.remoting.names import INTERNAL_TOPIC
from tests.support.archives import archived_entries, names_of
from tests.support.brokers import Brokers, pull_all
from tests.support.memory_store import MemoryStore

PACKED = Path(__file__).with_name("data") / "archive-1.tar.xz"
HOURS = {"Audit": 720}


def unpack() -> dict[str, bytes]:
    with tarfile.open(PACKED) as packed:
        return {m.name: file.read() for m in packed if (file := packed.extractfile(m))}


OBJECTS = unpack()
[MANIFEST] = (fmt.decode_manifest(*o) for o in OBJECTS.items() if o[0].endswith("manifest.json"))


def test_snapshot_and_log_give_the_messages_and_the_state() -> None:
    name = str(names_of(OBJECTS, MANIFEST.generation, Kind.SNAPSHOT)[-1])
    head, payload = fmt.decode_snapshot(name, OBJECTS[name])
    metadata = Metadata()
    metadata.restore(decode_payload(payload).metadata)
    assert metadata.archive is not None
    assert (MANIFEST.file_bytes, head.log_begin, metadata.expiry.hours("Audit")) == (65536, 0, 720)
    replayed, chain, bodies = Metadata(), 0, []
    for index, data in sorted(archived_entries(OBJECTS, metadata.archive).items()):
        header, message = entry.decode(data), decode_record(data, entry.HEADER_BYTES)
        chain = entry.check(data, 0, header, chain)
        if message.topic != INTERNAL_TOPIC:
            bodies.append(message.body)
        elif not message.sys_flag:
            replayed.apply(index, header.term, message.body)
    assert bodies == [b"%04d" % n * 500 for n in range(80)]
    assert replayed.archive == metadata.archive


def test_the_same_entries_give_the_same_objects() -> None:
    names = names_of(OBJECTS, MANIFEST.generation, Kind.DIRECTORY)
    assert len(names) == 2
    for name in map(str, names):
        directory = fmt.decode_directory(name, OBJECTS[name])
        entries = bytes(join_piece(directory, OBJECTS))
        contents = sort_entries([entries], lambda topic: HOURS.get(topic, 0), PieceMemory())
        piece = build_piece(MANIFEST.generation, directory.previous, directory.span, contents)
        assert len(piece.objects) == 2
        assert dict([*piece.objects, piece.encoded]).items() <= OBJECTS.items()


async def test_restored_node_serves_the_messages(tmp_path: Path) -> None:
    store = MemoryStore()
    store.objects = dict(OBJECTS)
    group = Brokers(tmp_path, mapped_file_size_commit_log=MANIFEST.file_bytes)
    await restore_from_archive(group.config("n0"), ArchiveReader(store), MANIFEST.generation, None)
    async with group:
        bodies = [message.body for message in await pull_all(group, "Orders")]
    # The topic was deleted and created again before message 10.
    assert bodies == [b"%04d" % n * 500 for n in range(12, 80, 3)]

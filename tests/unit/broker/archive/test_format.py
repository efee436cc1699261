import pytest

from ledgermq.base.checksum import crc32
from ledgermq.broker.archive import format as fmt
from ledgermq.broker.archive import pieces
from ledgermq.broker.archive.names import Kind, generation_name, parse_name
from ledgermq.dledger.store import entry

from .entries import GENERATION, make_entries, make_piece

ROWS = [("", 0, 0, b"x")] + [(t, n % 2, n // 2, bytes(300)) for n in range(1100) for t in "AB"]
SPAN, ENTRIES = make_entries(ROWS, fmt.Mark(9, 1, 77), 4096)
PIECE = make_piece(SPAN, ENTRIES, {"A": 0, "B": 720}.__getitem__)
OBJECTS = dict(PIECE.objects)


def test_piece_joins_to_the_same_bytes() -> None:
    directory = fmt.decode_directory(*PIECE.encoded)
    assert [(o.hours, {b.topic for b in o.blocks}) for o in directory.objects] == [
        (0, {"", "A"}),
        (720, {"B"}),
    ]
    assert pieces.join_piece(directory, OBJECTS) == ENTRIES


def test_entry_is_found_by_position_in_its_object_only() -> None:
    for _, header in list(entry.walk(ENTRIES))[::97]:
        found = []
        for described in PIECE.directory.objects:
            data, page = OBJECTS[described.name], pieces.page_of(described, header.pos)
            rows = pieces.checked(described.name, page, data) if page else b""
            if (at := pieces.find_position(SPAN, rows, header.pos)) is not None:
                block = pieces.checked(described.name, pieces.block_at(described, at), data)
                found.append(entry.decode(block, at - pieces.block_at(described, at).at))
        assert found == [header]


def test_block_ends_where_a_topic_was_created_again() -> None:
    span, data = make_entries([("A", 0, offset, b"x") for offset in (5, 6, 0, 1, 0)])
    blocks = make_piece(span, data, len).directory.objects[0].blocks
    assert [(b.first_offset, b.count, b.first_index) for b in blocks] == [
        (5, 2, 0),
        (0, 2, 2),
        (0, 1, 4),
    ]


@pytest.mark.parametrize("at", [0, 200_000, -1])
def test_damaged_data_object_is_named(at: int) -> None:
    name, data = PIECE.objects[1].name, bytearray(PIECE.objects[1].data)
    data[at] ^= 1
    with pytest.raises(fmt.DamagedObjectError, match=name):
        pieces.join_piece(PIECE.directory, OBJECTS | {name: data})


def test_other_classes_give_other_names() -> None:
    other = make_piece(SPAN, ENTRIES, {"A": 720, "B": 0}.__getitem__)
    assert not {other.encoded.name, *dict(other.objects)} & {PIECE.encoded.name, *OBJECTS}


def test_unknown_version_and_damage_are_refused_by_name() -> None:
    name, data = fmt.encode_tail(GENERATION, fmt.Tail(SPAN, ENTRIES))
    assert fmt.decode_tail(name, data) == (SPAN, ENTRIES)
    with pytest.raises(fmt.DamagedObjectError, match=f"{name} is damaged"):
        fmt.decode_tail(name, data[:-1])
    newer = b"LMQA\0\2" + data[6:]
    with pytest.raises(fmt.DamagedObjectError, match="format version 2"):
        fmt.decode_tail(f"{name[:-8]}{crc32(newer):08x}", newer)
    with pytest.raises(fmt.DamagedObjectError, match="m has format version 2"):
        fmt.decode_manifest("m", b'{"version": 2}')


def test_names_are_safe_and_parse() -> None:
    assert generation_name("..", "a/b=%", 5, 6).startswith("=2E=2E/a=2Fb=3D=25/")
    name = parse_name(PIECE.encoded.name)
    assert name is not None
    assert name[:6] == (GENERATION, Kind.DIRECTORY, 10, 2210, SPAN.last.chain, 3210)
    assert parse_name(f"{GENERATION}/manifest.json") is None

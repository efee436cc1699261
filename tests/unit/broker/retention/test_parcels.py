"""The bytes of parcels, and which of them has the newest copy of each message."""

import random
from collections import defaultdict
from contextlib import suppress

import pytest

from ledgermq.base.errors import StorageError
from ledgermq.broker.key_index.record_keys import key_hash
from ledgermq.broker.queues.consume_queue import Unit
from ledgermq.broker.retention.parcels import format as parcel_format
from ledgermq.broker.retention.parcels.format import (
    ANY_KEY,
    DamagedParcelError,
    Packer,
    Run,
    decode_directory,
    decode_table,
    key_of,
    unpack,
)
from ledgermq.broker.retention.parcels.pieces import (
    Parcel,
    Piece,
    gaps,
    insert,
    neighbours,
    reach,
    within,
)
from ledgermq.remoting.message import MAX_PROPERTIES_BYTES, encode_record

PARCEL_BYTES = 4000


def record(topic: str, offset: int, size: int = 10, keys: str = "") -> tuple[Unit, bytes]:
    data = encode_record(
        topic=topic.encode(),
        queue_id=0,
        flag=0,
        queue_offset=offset,
        physical_offset=1000 * offset,
        sys_flag=0,
        born_timestamp_ms=0,
        born_host=bytes(8),
        store_timestamp_ms=7 + offset,
        store_host=bytes(8),
        reconsume_times=0,
        prepared_transaction_offset=0,
        body=bytes(size),
        properties=f"KEYS\x01{keys or offset}".encode(),
    )
    return Unit(1000 * offset, len(data), -offset), data


def pack(parts, max_bytes: int = PARCEL_BYTES) -> list[tuple[bytes, bytes]]:
    """`parts` are topics, each with its first offset and results of `record`."""
    packer, parcels = Packer(4096, max_bytes), []
    for topic, first, records in parts:
        done = 0
        while done < len(records):
            done += packer.add((topic, 0), first + done, *zip(*records[done:], strict=True))
            if done < len(records):
                parcels.append(packer.take())
    return [*parcels, packer.take()]


@pytest.mark.parametrize("seed", range(20))
def test_parcels_return_each_record_with_its_offset_unit_and_key(seed: int) -> None:
    rng, ends, parts, sent = random.Random(seed), defaultdict(int), [], {}
    for _ in range(12):
        topic = rng.choice(["A", "B", "t" * 127])
        first = ends[topic] + rng.choice([0, 0, 5])
        ends[topic] = first + rng.randint(1, 20)
        sizes = rng.choices([0, 100, 5000], [10, 10, 1], k=ends[topic] - first)
        some = {(topic, n): record(topic, n, size) for n, size in enumerate(sizes, first)}
        parts.append((topic, first, list(some.values())))
        sent |= some
    found = []
    for body, properties in pack(parts):
        directory = decode_directory(body)
        assert directory.before_pos == 4096
        assert len(body) + len(properties) <= PARCEL_BYTES or directory.runs[0][0].number == 1
        for (run, at), (_, records) in zip(directory.runs, unpack(body), strict=True):
            offsets = range(run.first, run.first + run.number)
            units = decode_table(run, body[at : at + run.table_bytes]).units
            found += [
                ((run.topic, n), (u, r)) for n, u, r in zip(offsets, units, records, strict=True)
            ]
            assert (run.first_ms, run.last_ms) == (7 + offsets[0], 7 + offsets[-1])
            assert (run.first_pos, run.last_pos) == (1000 * offsets[0], 1000 * offsets[-1])
            assert all(key_of(key_hash(run.topic, str(n))).encode() in properties for n in offsets)
    assert found == list(sent.items())


def test_every_changed_or_missing_byte_is_noticed() -> None:
    [(body, _)] = pack([("A", 0, [record("A", 0), record("A", 1)]), ("B", 0, [record("B", 0)])])
    for at in range(len(body)):
        for damaged in body[:at] + bytes([body[at] ^ 1]) + body[at + 1 :], body[:at]:
            with suppress(DamagedParcelError):
                list(unpack(damaged))
                pytest.fail(f"the damage at byte {at} is not noticed")


def test_a_parcel_of_a_newer_release_is_no_damage(monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as newer:
        newer.setattr(parcel_format, "_VERSION", 2)
        [(body, _)] = pack([("A", 0, [record("A", 0)])])
    with pytest.raises(StorageError, match="Install the newer ledgermq") as raised:
        decode_directory(body)
    assert not isinstance(raised.value, DamagedParcelError)


def test_the_keys_of_a_parcel_always_fit_its_properties() -> None:
    def with_keys(offset: int, count: int) -> tuple[Unit, bytes]:
        return record("A", offset, keys=" ".join(f"{offset}{n}" for n in range(count)))

    records = [with_keys(offset, count) for offset, count in enumerate([2000, 2000, 5000, 1])]
    properties = [properties for _, properties in pack([("A", 0, records)], 1 << 20)]
    assert max(map(len, properties)) <= MAX_PROPERTIES_BYTES
    assert [one.endswith(ANY_KEY.encode()) for one in properties] == [False, False, True, False]


@pytest.mark.parametrize("seed", range(20))
def test_pieces_have_the_newest_copy_of_each_offset(seed: int) -> None:
    rng, pieces, newest = random.Random(seed), [], {}
    for pos in range(15):
        start = rng.randrange(50)
        stop = start + rng.randint(1, 12)
        run = Run("T", 0, start, stop - start, 0, 0, 0, 0, 0, 0)
        insert(pieces, Piece(start, stop, run, pos, Parcel(pos, pos, 0, 0)))
        newest |= dict.fromkeys(range(start, stop), pos)
        for _ in range(10):
            asked = range(rng.randrange(65), rng.randrange(65))
            found = within(pieces, asked.start, asked.stop)
            copies = [(n, piece.pos) for piece in found for n in range(piece.start, piece.stop)]
            assert copies == [(n, newest[n]) for n in asked if n in newest]
            missing = [n for gap in gaps(pieces, asked.start, asked.stop) for n in gap]
            assert missing == [n for n in asked if n not in newest]
            hole = max(n for n in range(-1, asked.stop) if n not in newest)
            assert reach(pieces, asked.stop) == hole + 1


@pytest.mark.parametrize(
    ("sizes", "joined"),
    [
        ([900, 300, 100, 100, 900], [2, 3, 1, 0, 4]),
        ([100, 900, 150, 900, 100], [2]),
        ([300] * 5, []),
    ],
)
def test_a_neighbour_joins_if_it_grows_by_half(sizes: list[int], joined: list[int]) -> None:
    pieces = [
        Piece(first, first + 1, Run("T", 0, first, 1, size, 0, 0, 0, 0, 0), 0, Parcel(0, 0, 0, 0))
        for first, size in zip([0, 1, 2, 4, 5], sizes, strict=True)
    ]
    assert [*neighbours(pieces, {range(3, 4): 100})] == [pieces[n] for n in joined]
    assert [*neighbours(pieces, {range(7, 8): 1000})] == []

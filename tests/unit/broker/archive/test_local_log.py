from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from ledgermq.base.errors import StorageError
from ledgermq.broker.archive.local_log import LocalLog
from ledgermq.broker.archive.pieces import join_piece
from ledgermq.dledger.host import Host
from ledgermq.dledger.store import entry
from ledgermq.dledger.store.ledger import Ledger
from ledgermq.dledger.store.recovery import open_ledger
from tests.unit.dledger.logs import append, flip

from .entries import GENERATION, make_entries

# Several chunks, and an entry that is larger than a chunk.
SIZES = [40_000] * 20 + [600_000] + [40_000] * 20


@pytest.fixture
def ledger(tmp_path: Path) -> Iterator[Ledger]:
    _, data = make_entries([("A", n % 2, n // 2, bytes(size)) for n, size in enumerate(SIZES)])
    ledger = open_ledger(tmp_path, 4 << 20)
    append(ledger, [data[at + entry.HEADER_BYTES : at + h.size] for at, h in entry.walk(data)])
    yield ledger
    ledger.close(0)


async def archived(ledger: Ledger, first: int, last: int) -> bytearray:
    log_server: Any = SimpleNamespace(ledger=ledger, host=Host())
    with closing(LocalLog(log_server)) as local:
        piece = await local.piece(GENERATION, "", first, last, lambda _: 0)
    return join_piece(piece.directory, dict(piece.objects))


async def test_piece_has_exactly_the_wanted_entries(ledger: Ledger) -> None:
    assert await archived(ledger, 3, 37) == ledger.read_entries(3, 37, 4 << 20)[0]


@pytest.mark.parametrize("index", [0, 17, 20, 21, 40])
async def test_damaged_entry_is_not_archived(ledger: Ledger, index: int) -> None:
    flip(ledger.data.path_of(0), ledger.header_of(index).pos + 1000)
    with pytest.raises(StorageError, match=f"entry {index}: the body's checksum differs"):
        await archived(ledger, 0, 40)

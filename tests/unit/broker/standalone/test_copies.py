"""Keys of a SYNC_MASTER that an operator changes while senders wait."""

import asyncio
from pathlib import Path

from ledgermq.broker.interfaces import AppendResult
from ledgermq.broker.standalone.copies import Copies
from ledgermq.dledger.host import Host
from tests.support.standalone import standalone_config


async def test_fewer_wanted_copies_answer_those_who_wait(tmp_path: Path) -> None:
    config = standalone_config(tmp_path, broker_role="SYNC_MASTER", slave_timeout_ms=60_000)
    copies = Copies(config, Host())
    copies.has("slave", 0)
    last, answered = AppendResult(0, 0), asyncio.Event()
    copies.wait(100, last, answered.set)
    assert not answered.is_set()
    config.change({"in_sync_replicas": 1}, "request")
    copies.has("slave", 50)
    assert answered.is_set()
    assert last.status == 0
    copies.halt()

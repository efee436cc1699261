"""Changes of files in a thread."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from ledgermq.dledger.errors import DiskFullError
from ledgermq.dledger.host import finish_in_thread


async def test_cancelled_caller_waits_for_the_change_and_logs_its_failure(caplog):
    may_fail = threading.Event()

    def write():
        may_fail.wait(10)
        raise DiskFullError("index: no room")

    with ThreadPoolExecutor(1) as threads:
        caller = asyncio.create_task(finish_in_thread(threads, write))
        await asyncio.sleep(0)
        caller.cancel()
        await asyncio.sleep(0.01)
        assert not caller.done()
        may_fail.set()
        with pytest.raises(asyncio.CancelledError):
            await caller
    assert caplog.messages == ["a cancelled change of files has failed: index: no room"]

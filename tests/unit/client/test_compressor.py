"""Large bodies are compressed beside the event loop, and no send overtakes them."""

import asyncio
import threading
import zlib
from concurrent.futures import ThreadPoolExecutor

from ledgermq import Message
from ledgermq.client.outgoing import compress_outgoing, prepare
from ledgermq.client.producer import compressor
from ledgermq.client.producer.compressor import STEP_BYTES, Compressor


async def test_sends_keep_their_order_while_a_thread_compresses(monkeypatch):
    def noting(out, compress, may_repeat):
        if len(out.body) >= STEP_BYTES:
            is_cancelled.wait(10)
        threads[len(out.body)] = threading.current_thread()
        compress_outgoing(out, compress, may_repeat=may_repeat)

    async def send(size):
        await line.compress(
            out := prepare(Message("T", b"x" * size), "i"), compress=True, may_repeat=True
        )
        sent.append(len(zlib.decompress(out.body) if out.sys_flag else out.body))

    line, threads, sent, is_cancelled = Compressor(), {}, [], threading.Event()
    monkeypatch.setattr(compressor, "compress_outgoing", noting)
    sizes = [1, 8 * STEP_BYTES, 2, STEP_BYTES - 1, 3 * STEP_BYTES, STEP_BYTES, 3]
    tasks = [asyncio.create_task(send(size)) for size in sizes]
    await asyncio.sleep(0)
    tasks[4].cancel()
    is_cancelled.set()
    await asyncio.wait(tasks)
    assert sent == sizes[:4] + sizes[5:]
    assert line.in_line == 0
    off_loop = {size for size, thread in threads.items() if thread != threading.current_thread()}
    assert off_loop == {8 * STEP_BYTES, STEP_BYTES}


async def compressed() -> bytes:
    out = prepare(Message("T", b"x" * STEP_BYTES), "i")
    await asyncio.wait_for(Compressor().compress(out, compress=True, may_repeat=True), 10)
    return zlib.decompress(out.body)


async def test_the_programs_own_jobs_in_threads_delay_no_send():
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
    end = threading.Event()
    job = asyncio.create_task(asyncio.to_thread(end.wait))
    await asyncio.sleep(0)
    try:
        assert await compressed() == b"x" * STEP_BYTES
    finally:
        end.set()
        await job


async def test_the_loop_compresses_if_no_thread_can_start(monkeypatch):
    def refuse(_thread):
        raise RuntimeError("can't create new thread at interpreter shutdown")

    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", refuse)
        assert await compressed() == b"x" * STEP_BYTES

"""A node among the other things that a program does: imports, threads, forks and pauses."""

import asyncio
import json
import os
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, suppress

import pytest

from tests.support import until

from .nodes import Nodes

# Each typed line is a command. The job writes to a register that checks its token.
PROGRAM = """
import asyncio, json, os, sys, time
from ledgermq.dledger import Node, NotLeader

async def job(token):
    print(token, flush=True)
    sys.stdin.readline()  # the test pauses this process here
    print("writes with", token, flush=True)
    writing = asyncio.create_task(node.append(b"stale", token=token))
    writing.add_done_callback(lambda done: print(type(done.exception()).__name__, flush=True))
    await asyncio.Future()

async def main():
    global node
    async with Node("a", json.loads(sys.argv[1]), sys.argv[2]) as node:
        if sys.argv[3] == "job":
            await node.while_leader(job)
        await asyncio.to_thread(sys.stdin.readline)
        if not os.fork():
            print(os.getpid(), flush=True)
            time.sleep(60)
            os._exit(0)
        await asyncio.Future()

asyncio.run(main())
"""


def test_import_of_node_loads_no_broker_client_or_protobuf():
    script = "from ledgermq.dledger import *; import sys; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", script], text=True).split()
    ours = {name.split(".")[1] for name in loaded if name.startswith("ledgermq.")}
    assert ours == {"base", "compiled", "dledger"}
    assert not [name for name in loaded if name.startswith(("google", "grpc"))]


@pytest.mark.parametrize(
    "host", ["127.0.0.1", pytest.param("localhost", marks=pytest.mark.thorough)]
)
async def test_busy_default_threads_do_not_delay_connections(tmp_path, host):
    loop, done = asyncio.get_running_loop(), threading.Event()
    loop.set_default_executor(ThreadPoolExecutor(1))
    busy = loop.run_in_executor(None, done.wait)
    nodes = Nodes(tmp_path)
    nodes.peers = {name: at.replace("127.0.0.1", host) for name, at in nodes.peers.items()}
    try:
        async with asyncio.timeout(30), nodes:
            assert await nodes["a"].submit(b"1") == 1
    finally:
        done.set()
        await busy


@asynccontextmanager
async def leading_process(nodes, mode):
    """Run the node a in another process, and let it lead."""
    arguments = "-W", "ignore", "-c", PROGRAM, json.dumps(nodes.peers), nodes.folder / "a", mode
    pipes = dict.fromkeys(("stdin", "stdout"), subprocess.PIPE)
    with subprocess.Popen([sys.executable, *arguments], text=True, **pipes) as process:  # noqa: ASYNC220
        try:
            await nodes.open("b"), await nodes.open("c")

            async def leads():
                with suppress(Exception):
                    await nodes[nodes["b"].status().leader].transfer_leadership("a")
                return nodes["b"].status().leader == "a"

            await until(leads)
            yield process
        finally:
            process.kill()
            await nodes.__aexit__()


async def line_of(process):
    return (await asyncio.to_thread(process.stdout.readline)).strip()


@pytest.mark.thorough
async def test_forked_worker_keeps_neither_store_nor_port_nor_connections(tmp_path):
    nodes = Nodes(tmp_path, None)
    async with leading_process(nodes, "fork") as process:
        print(file=process.stdin, flush=True)
        worker = int(await line_of(process))
        try:
            await nodes["b"].append(b"after the fork")
            process.kill()
            await until(lambda: "no connection to a" in str(nodes["b"].status().problems), 20)
            await until(lambda: process.poll() is not None)
            await (await nodes.open("a")).sync()
            assert [entry.data async for entry in nodes["a"].entries()] == [b"after the fork"]
        finally:
            os.kill(worker, signal.SIGKILL)


@pytest.mark.slow
async def test_paused_job_overlaps_the_next_one_and_only_its_token_protects_writes(tmp_path):
    nodes = Nodes(tmp_path, None)
    async with leading_process(nodes, "job") as process:
        old = int(await line_of(process))
        process.send_signal(signal.SIGSTOP)
        await nodes["b"].append(b"new")
        new = await nodes[nodes["b"].status().leader].while_leader(lambda t: asyncio.sleep(0, t))
        print(file=process.stdin, flush=True)
        process.send_signal(signal.SIGCONT)
        # The old job runs on after its successor has started, and a resource can tell them apart.
        assert await line_of(process) == f"writes with {old}"
        assert old < new
        assert await line_of(process) == "NotLeader"
        await nodes["b"].sync()
        assert [entry.data async for entry in nodes["b"].entries()] == [b"new"]

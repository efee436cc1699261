"""The names of a story in its cluster, and the other processes that it starts."""

import asyncio
import fcntl
import io
import os
import re
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing, redirect_stdout
from pathlib import Path
from subprocess import PIPE, STDOUT
from typing import Any

import click

from ledgermq import MessageExt, MessageQueue, Reader
from ledgermq.admin.mqadmin import cli

TIMEOUT_S = 30


class StepError(Exception):
    """A command or another program has failed, or a call has returned a wrong result."""


def expect(what: str, found: object, wanted: object) -> None:
    if found != wanted:
        raise StepError(f"{what} is {found!r}, not {wanted!r}")


def own(name: str) -> str:
    """Return the name of a topic or group in the cluster, which several stories share."""
    return f"{name}-{os.getpid()}"


def cluster() -> str:
    return os.environ["CLUSTER"]


def is_of_others(text: str) -> bool:
    """Whether a text names a topic or group of another story, and none of this one."""
    stories = re.findall(r"\b[Tg]\d*-(\d+)", text)
    return bool(stories) and str(os.getpid()) not in stories


async def meet(number: int) -> None:
    """Wait until each story of the round has come to this meeting, or has ended.

    Each starts with a shared lock of one file for each meeting.
    """
    for ticket in os.environ["TICKETS"].split()[: number + 1]:
        for operation in fcntl.LOCK_UN, fcntl.LOCK_EX, fcntl.LOCK_UN:
            await asyncio.to_thread(fcntl.flock, int(ticket), operation)


async def once_in_round(name: str, work: Callable[[], Awaitable[object]]) -> None:
    """The first story does the work, and the others wait for its end."""
    with Path(os.environ["STORE_ROOT"], name).open("a") as file:  # noqa: ASYNC230
        await asyncio.to_thread(fcntl.flock, file, fcntl.LOCK_EX)
        if not file.seek(0, os.SEEK_END):
            print("begun", file=file, flush=True)
            await work()


@asynccontextmanager
async def program(name: str, *arguments: str) -> AsyncIterator[Any]:
    """Run `grpc_program.py` or `worker_program.py`."""
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-P", str(Path(__file__).with_name(f"{name}_program.py")), *arguments),
        stdin=PIPE,
        stdout=PIPE,
    )
    try:
        yield process
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()


@asynccontextmanager
async def java_member(
    *words: object,
) -> AsyncIterator[tuple[asyncio.StreamReader, Callable[[], None]]]:
    """Start a consumer in `Members.java`; yield its lines, and the function that stops it."""
    lines, jvm = await asyncio.open_connection("127.0.0.1", os.environ["JVM_PORT"])
    with closing(jvm):
        jvm.write(f"{';'.join(map(str, (os.environ['NAMESRV_ADDR'], *words)))}\n".encode())
        yield lines, jvm.write_eof


async def read_queues(offsets: dict[MessageQueue, range]) -> list[MessageExt]:
    messages: list[MessageExt] = []
    async with Reader(timeout=TIMEOUT_S) as reader:
        for queue, wanted in sorted(offsets.items()):
            offset = wanted.start
            while offset in wanted and (found := await reader.read(queue, offset)).messages:
                messages += found.messages
                offset = found.next_offset
    return messages


async def mqadmin(*arguments: object) -> str:
    """Run one command at a time, in a thread: a process would spend most of its time on imports."""

    def run() -> object:
        try:
            return cli.main([*map(str, arguments)], "mqadmin", standalone_mode=False)
        except SystemExit as e:
            return e.code
        except click.ClickException as e:
            raise StepError(" ".join(e.format_message().split())) from e

    with redirect_stdout(io.StringIO()) as output:
        if await asyncio.to_thread(run):
            raise StepError(" ".join(output.getvalue().split()))
    return output.getvalue()


async def ledgermq(*arguments: str) -> str:
    """The whole round waits for this command, so it leaves the player's low priority."""
    argv = sys.executable, "-m", "ledgermq", *arguments
    process = await asyncio.create_subprocess_exec(
        *argv, stdout=PIPE, stderr=STDOUT, start_new_session=True
    )
    output = (await process.communicate())[0].decode()
    if process.returncode:
        raise StepError(" ".join(output.split()))
    return output

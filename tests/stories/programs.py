"""The names of a story in its cluster, and the other processes that it starts."""

import asyncio
import os
import re
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from subprocess import PIPE, STDOUT
from typing import Any

TIMEOUT_S = 30


class StepError(Exception):
    """A command or another program has failed, or a call has returned a wrong result."""


def expect(what: str, found: object, wanted: object) -> None:
    if found != wanted:
        raise StepError(f"{what} is {found!r}, not {wanted!r}")


def own(name: str) -> str:
    """Return the name of a topic or group in the cluster, which several stories share."""
    return f"{name}-{os.getpid()}"


def is_of_others(text: str) -> bool:
    """Whether a text names a topic or group of another story, and none of this one."""
    stories = re.findall(r"\b[Tg]\d*-(\d+)", text)
    return bool(stories) and str(os.getpid()) not in stories


@asynccontextmanager
async def program(name: str, *arguments: str) -> AsyncIterator[Any]:
    """Run `grpc_program.py` or `worker_program.py`."""
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-P", str(Path(__file__).with_name(f"{name}_program.py")), *arguments),
        env=os.environ | ({"PYTHONPATH": os.environ["GRPC_PYTHON"]} if name == "grpc" else {}),
        stdin=PIPE,
        stdout=PIPE,
    )
    try:
        yield process
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()


async def _command(module: str, *arguments: object) -> str:
    """Run the `main` of a module; raise `StepError` with its output if it fails."""
    argv = sys.executable, "-c", f"from {module} import main; exit(main())", *map(str, arguments)
    process = await asyncio.create_subprocess_exec(*argv, stdout=PIPE, stderr=STDOUT)
    output = (await process.communicate())[0].decode()
    if process.returncode:
        raise StepError(" ".join(output.split()))
    return output


async def mqadmin(*arguments: object) -> str:
    return await _command("ledgermq.admin.mqadmin", *arguments)


async def ledgermq(*arguments: object) -> str:
    return await _command("ledgermq.local.cli", *arguments)

"""One process: a `Node` that serves lines of JSON. Its argument is a JSON object of settings."""

import asyncio
import json
import logging
import os
import signal
import sys
from contextlib import suppress
from dataclasses import asdict
from itertools import count
from pathlib import Path
from typing import Any

from ledgermq.dledger import Node, NodeStopped, OutcomeUnknown, Unavailable
from tests.support.planted import PLANTED
from tests.support.registers import Command, Registers


class Member:
    def __init__(self, name: str, peers: dict[str, str], folder: Path) -> None:
        self.state = Registers()
        self.node = Node(
            name,
            peers,
            folder / name,
            self.state,
            secret_file=folder / "secret",
            election_timeout=0.5,
            snapshot_every=150,
            file_bytes=64 << 10,
        )
        self._numbers = count()

    async def job(self, token: int) -> None:
        while True:
            command = Command(f"job-{os.getpid()}", next(self._numbers), "lead", "lead", token)
            with suppress(Unavailable, OutcomeUnknown):
                await self.node.append(command.encode(), token=token)
            await asyncio.sleep(0.1)

    async def _answer(self, verb: str, timeout: float, *words: Any) -> Any:
        if verb == "status":
            return asdict(self.node.status())
        if verb == "submit":
            # The blanks fill log files, so that nodes which were away need snapshots.
            return await self.node.submit(Command(*words).encode().ljust(500), timeout=timeout)
        if verb == "transfer":
            return await self.node.transfer_leadership()
        if verb == "replace":
            new, address, old = words
            return await self.node.add_member(new, address, replaces=old, timeout=timeout)
        await self.node.sync(timeout=timeout)
        return self.state.values.get(words[0], 0) if words else self.state.snapshot().decode()

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError, asyncio.CancelledError):
            while line := await reader.readline():
                try:
                    reply = "ok", await self._answer(*json.loads(line))
                except OutcomeUnknown as e:
                    reply = "unknown", str(e)
                except (Unavailable, NodeStopped) as e:
                    reply = "failed", str(e)
                writer.write(json.dumps(reply).encode() + b"\n")
        writer.close()


async def main(name: str, peers: dict[str, str], folder: str, port: int, planted: str) -> None:
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    for wrong in PLANTED[planted] if planted else ():
        setattr(*wrong)
    member = Member(name, peers, Path(folder))
    terminated = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, terminated.set)
    async with member.node, asyncio.TaskGroup() as tasks:
        await asyncio.start_server(member.serve, "127.0.0.1", port)
        leading = tasks.create_task(member.node.while_leader(member.job))
        await terminated.wait()
        leading.cancel()


if __name__ == "__main__":
    asyncio.run(main(**json.loads(sys.argv[1])))

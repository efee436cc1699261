"""The processes of a run, with a proxy of toxiproxy for each direction between two of them."""

import asyncio
import json
import os
import secrets
import shutil
import signal
import sys
from contextlib import closing
from itertools import permutations
from pathlib import Path
from typing import Any

from ledgermq.local.toxiproxy.api import Api
from tests.support import free_ports, until
from tests.support.toxiproxy import new_link

# Three are members; the fourth takes the place of one in a change of members.
NAMES = "abcd"
_ROOT = Path(__file__).resolve().parents[3]


def _proxy_host(name: str) -> str:
    """All nodes have the same member list; LEDGERMQ_LOOPBACK_HOSTS leads each to its proxies."""
    return f"127.0.1.{NAMES.index(name) + 1}"


class Group:
    """Attributes: `members`: the present ones. `crashes`: the processes that have failed."""

    def __init__(self, folder: Path, api: Api, planted: str) -> None:
        self.folder, self._planted = folder, planted
        self.members = list(NAMES[:3])
        self.crashes: list[str] = []
        self.processes: dict[str, asyncio.subprocess.Process] = {}
        self._ports = dict(zip(NAMES, free_ports(len(NAMES)), strict=True))
        self._client_ports = dict(zip(NAMES, free_ports(len(NAMES)), strict=True))
        self.links = {
            (a, b): new_link(api, a + b, f"{_proxy_host(a)}:{self._ports[b]}", self.address(b))
            for a, b in permutations(NAMES, 2)
        }
        (folder / "secret").write_text(secrets.token_hex(32))

    def address(self, name: str) -> str:
        return f"127.0.0.1:{self._ports[name]}"

    async def start(self, name: str) -> None:
        settings = {
            "name": name,
            "peers": {peer: self.address(peer) for peer in (*self.members, name)},
            "folder": str(self.folder),
            "port": self._client_ports[name],
            "planted": self._planted,
        }
        hosts = ";".join(f"{_proxy_host(name)}:{port}" for port in self._ports.values())
        with (self.folder / f"{name}.log").open("a") as log:
            self.processes[name] = await asyncio.create_subprocess_exec(
                *(sys.executable, "-m", f"{__package__}.member", json.dumps(settings)),
                cwd=_ROOT,
                env=os.environ | {"LEDGERMQ_LOOPBACK_HOSTS": hosts},
                stderr=log,
            )

    async def end(self, name: str, how: signal.Signals = signal.SIGKILL) -> None:
        process = self.processes[name]
        if process.returncode is None:
            process.send_signal(how)
        async with asyncio.timeout(30):
            if await process.wait() not in {0, -how}:
                self.crashes.append(name)
        del self.processes[name]

    def wipe(self, name: str) -> None:
        shutil.rmtree(self.folder / name)

    async def connect(self, name: str) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        return await asyncio.open_connection("127.0.0.1", self._client_ports[name], limit=1 << 26)

    async def ask(self, name: str, verb: str, timeout: float, *words: object) -> tuple[str, Any]:
        """Return the outcome and the result of one request; "unknown" without a response."""
        try:
            async with asyncio.timeout(timeout + 3):
                reader, writer = await self.connect(name)
                with closing(writer):
                    writer.write(json.dumps([verb, timeout, *words]).encode() + b"\n")
                    outcome, result = json.loads(await reader.readline())
        except OSError, ValueError:
            return "unknown", None
        return outcome, result

    async def healthy_leader(self) -> str:
        """Wait until all members have a vote, no problem and the same leader; return it."""

        async def agreed() -> str | None:
            found = [(await self.ask(name, "status", 1))[1] for name in self.members]
            if all(one and not one["problems"] for one in found):
                leaders = {one["leader"] for one in found}
                if len(leaders) == 1:
                    return str(leaders.pop())
            await asyncio.sleep(0.05)
            return None

        leader: str = await until(agreed, 60, f"a healthy group; the logs are in {self.folder}")
        return leader

"""The page on the architecture names exactly the files that a send enters."""

import asyncio
import re
import sys
from pathlib import Path
from types import FrameType

import pytest

import ledgermq
from ledgermq.remoting import frame
from tests.support.brokers import HOST, Brokers

from .frames import plain

PAGE = Path(__file__).parents[5] / "docs/internals/architecture.md"
PACKAGE = f"{Path(ledgermq.__file__).parent}/"
# Timers, such as heartbeats, add files to some traces.
ATTEMPTS = 200


def documented() -> set[str]:
    section = PAGE.read_text().partition("## A send, step by step")[2].partition("\n## ")[0]
    files = set()
    for row in re.findall(r"^\| \d.*\|(.*)\|$", section, re.MULTILINE):
        folder = ""
        # A name without a folder is in the folder of the name before it.
        for path, name in re.findall(r"`([\w/]+/)?(\w+\.py)`", row):
            folder = path or folder
            files.add(folder.removeprefix("ledgermq/") + name)
    return files


async def traced_send(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, data: bytes
) -> set[str]:
    """Return the product's files that any node enters between a send and its response."""
    names: set[str] = set()

    def on_event(called: FrameType, event: str, _argument: object) -> None:
        if event == "call":
            names.add(called.f_code.co_filename)

    sys.setprofile(on_event)
    try:
        writer.write(len(data).to_bytes(4) + data)
        response = await reader.readexactly(int.from_bytes(await reader.readexactly(4)))
    finally:
        sys.setprofile(None)
    assert frame.decode(response).code == 0
    return {name.removeprefix(PACKAGE) for name in names if name.startswith(PACKAGE)}


@pytest.mark.compiled
async def test_a_send_enters_the_documented_files(tmp_path: Path) -> None:
    expected, differences = documented(), []
    async with Brokers(tmp_path, nodes=3) as group:
        await group.create_topic("T", 4)
        leader = await group.leader()
        reader, writer = await asyncio.open_connection(HOST, leader.config.listen_port)
        while len(differences) < ATTEMPTS and all(differences):
            data = plain(i=f"UNIQ_KEY\x01{len(differences)}\x02")
            differences.append(await traced_send(reader, writer, data) ^ expected)
        writer.close()
    assert not min(differences, key=len), "add or remove these files in the table"

"""Stores that the first release wrote, killed in the middle of its work, open whole."""

import tarfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from ledgermq.broker.app import BrokerApp
from ledgermq.remoting.client import RemotingClient
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.remoting.message import decode_records
from tests.golden.captured import DATA
from tests.support import until
from tests.support.brokers import Brokers
from tests.support.requests import pull_request, send_request
from tests.support.standalone import StandaloneBroker

NAME = "broker-a"
COUNT = 90


@asynccontextmanager
async def opened(kind: str, folder: Path) -> AsyncIterator[BrokerApp]:
    """Start a broker on an unpacked store."""
    with tarfile.open(DATA / "store-format-1" / f"{kind}.tar.xz") as packed:
        packed.extractall(folder)
    if kind == "master":
        async with StandaloneBroker(folder) as broker:
            yield broker.app
        return
    (folder / "store").rename(folder / "n0")
    sizes = {"mapped_file_size_commit_log": 64 << 10, "max_hash_slot_num": 64, "max_index_num": 256}
    async with Brokers(folder, broker_name=NAME, dleger_group=NAME, **sizes) as group:
        yield await group.leader()


def order(number: int) -> tuple[bytes, dict[str, str]]:
    """Return body and properties of a message."""
    return f"order {number} 订单 ".encode() * (1 + number % 7 * 40), {
        "KEYS": f"order-{number}",
        "TAGS": "paid" if number % 3 else "new",
        "UNIQ_KEY": f"7F0000010000000000000000{number:08X}",
        "colour": "grün",
    }


@pytest.mark.parametrize("kind", ["master", "group"])
async def test_store_opens_whole(kind: str, tmp_path: Path) -> None:
    client = RemotingClient()
    async with opened(kind, tmp_path) as app:

        async def ask(command: RemotingCommand) -> RemotingCommand:
            return await client.request(app.config.address, command, 8000)

        for queue_id in (0, 1):
            found = []
            while (reply := await ask(pull_request("Orders", len(found), queue_id=queue_id))).body:
                found += decode_records(reply.body)
            for message, number in zip(found, range(queue_id, COUNT, 2), strict=True):
                body, properties = order(number)
                assert message.body == body
                assert message.properties | properties == message.properties

        metadata = app.metadata
        assert [metadata.offset("billing", "Orders", queue_id) for queue_id in (0, 1)] == [17, 5]
        assert metadata.groups["billing"].retry_max_times == 3
        assert metadata.topics["Orders"].read_queue_nums == 2
        assert "Old" not in metadata.topics

        key = {"topic": "Orders", "key": "order-7", "maxNum": "9"}
        times = {"beginTimestamp": "0", "endTimestamp": str(1 << 62)}
        query = request(RequestCode.QUERY_MESSAGE, key | times)

        async def by_key() -> list[bytes]:
            return [m.body for m in decode_records((await ask(query)).body)]

        await until(by_key, what="the index")
        assert await by_key() == [order(7)[0]]
        reply = await ask(send_request("Orders"))
        assert (reply.code, reply.ext["queueOffset"]) == (0, str(COUNT // 2))
    await client.close()

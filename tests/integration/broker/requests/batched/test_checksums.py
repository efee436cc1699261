"""A master gives each record a checksum of its topic and properties, on every path of a send."""

import re
from pathlib import Path

import pytest

from ledgermq.broker.log.record_checksum import CHECKSUM_BYTES, is_damaged
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from ledgermq.remoting.message import MAX_PROPERTIES_BYTES, decode_records, peek_record
from ledgermq.remoting.message.batch import BatchItem, encode_batch
from tests.support import until
from tests.support.requests import send_request
from tests.support.standalone import StandaloneBroker

pytestmark = pytest.mark.usefixtures("encoder")

ACCOUNT = "TAGS\x01paid\x02account\x0110001\x02"


async def only_record(broker: StandaloneBroker, offset: int = 0) -> bytes:
    await until(lambda: broker.app.reader.max_offset("Payments", 0) == offset + 1)
    return bytes((await broker.pull("Payments", offset)).body)


def is_checked(record: bytes) -> bool:
    return not is_damaged(record) and is_damaged(record.replace(b"10001\x02", b"90001\x02"))


@pytest.mark.parametrize("word", [b"Payments", b"paid", b"10001"])
async def test_damaged_record_is_reported_and_passed_after_a_restart(
    tmp_path, word, caplog
) -> None:
    async with StandaloneBroker(tmp_path) as broker:
        await broker.create_topic("Payments")
        await broker.send("Payments", properties=ACCOUNT)
        record = await only_record(broker)
        await broker.fill(70, "Payments")
        await broker.stop()
        path = min((broker.folder / "commitlog").iterdir())
        path.write_bytes(path.read_bytes().replace(record, record.replace(word, b"9" + word[1:])))
        await broker.start()
        passed = await broker.pull("Payments")
        assert (passed.body, passed.ext["nextBeginOffset"]) == (b"", "1")
        assert re.search(r"is lost, because .*commitlog/0+ has a damaged record", caplog.text)
        position = {"offset": str(peek_record(record).physical_offset)}
        assert (await broker.ask(request(RequestCode.VIEW_MESSAGE_BY_ID, position))).code
        assert (await broker.pull("Payments", 1)).code == 0


@pytest.mark.parametrize("name", ["__LMCRC#", "__CRC32#"])
async def test_each_kind_of_send_gets_one_checksum_of_its_own(tmp_path: Path, name: str) -> None:
    forwarded = f"{name}\x01{'7' * 24}\x02"
    async with StandaloneBroker(tmp_path, message_delay_levels_ms=(1,)) as broker:
        await broker.create_topic("Payments")
        texts = ACCOUNT, forwarded + ACCOUNT, ACCOUNT + forwarded[:-1], ACCOUNT + "DELAY\x011"
        sends = [send_request("Payments", properties=text) for text in texts]
        for text in texts[:2]:
            body = encode_batch([BatchItem(0, b"x", text.encode())])
            sends.append(send_request("Payments", body, batch=True))
        for offset, send in enumerate(sends):
            assert (await broker.ask(send)).code == 0
            record = await only_record(broker, offset)
            assert (record.count(b"__LMCRC#"), is_checked(record)) == (1, True)
            assert b"__CRC32#" not in record
            assert "__LMCRC#" not in decode_records(record)[0].properties


async def test_record_without_room_stays_unchecked(tmp_path: Path) -> None:
    async with StandaloneBroker(tmp_path) as broker:
        await broker.create_topic("Payments")
        await broker.send("Payments", properties=ACCOUNT + "note\x01")
        room = MAX_PROPERTIES_BYTES - len(peek_record(await only_record(broker)).properties)
        for offset, more in enumerate((0, 1, CHECKSUM_BYTES), 1):
            await broker.send("Payments", properties=f"{ACCOUNT}note\x01{'x' * (room + more)}")
            assert is_checked(await only_record(broker, offset)) == (not more)

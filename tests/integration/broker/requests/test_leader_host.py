"""The store host of the messages that Java's tools look up."""

from pathlib import Path

from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from ledgermq.remoting.message import decode_records
from tests.support import until
from tests.support.brokers import Brokers, pull_all
from tests.support.requests import send_request

BY_KEY = {"topic": "T", "key": "k", "maxNum": "9", "beginTimestamp": "0", "endTimestamp": "9" * 14}


async def test_java_gets_the_present_leader_and_others_the_stored_host(tmp_path: Path) -> None:
    async with Brokers(tmp_path, nodes=3) as group:
        await group.create_topic("T")
        first = await group.leader()
        await group.ask(first, send_request("T", properties="KEYS\x01k\x02"))
        [sent] = await pull_all(group, "T")
        by_id = {"offset": str(sent.physical_offset)}
        second = await group.hand_over(first)
        await until(lambda: first.node.leader_address == second.config.address)

        for app, code, fields in (
            (second, RequestCode.QUERY_MESSAGE, BY_KEY),
            (second, RequestCode.VIEW_MESSAGE_BY_ID, by_id),
            (first, RequestCode.VIEW_MESSAGE_BY_ID, by_id),
        ):
            for language, host in (("JAVA", second), ("PYTHON", first)):
                command = request(code, dict(fields))
                command.language = language
                [found] = decode_records((await group.ask(app, command)).body)
                assert (found.store_host, found.body) == (host.config.address, sent.body)

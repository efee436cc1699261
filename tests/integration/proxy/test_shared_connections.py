"""Producers share their connections to a leader, and stay separate clients."""

import asyncio

from ledgermq.proxy.schema import pb
from tests.support import until
from tests.support.access import APP, READER, write_rules
from tests.unit.proxy.endpoint import Endpoint, FakeCall, message
from tests.unit.proxy.test_accounts import headers

OK, FORBIDDEN, TRANSACTION = 20000, 40300, 4


async def send(endpoint, client, topic="T", body=b"x", **more):
    sent = message(topic, body, message_id=client)
    return (await endpoint.ask("SendMessage", messages=[sent], client=client, **more)).status.code


async def test_only_small_sends_share_a_connection(tmp_path):
    async with Endpoint(tmp_path) as endpoint:
        await endpoint.create("T")
        assert await asyncio.gather(send(endpoint, "a"), send(endpoint, "b")) == [OK, OK]
        await endpoint.ask("NotifyClientTermination", client="a")
        assert await send(endpoint, "c") == OK
        assert await send(endpoint, "large", body=bytes(65 << 10)) == OK
        received = await endpoint.receive("T")
    # Without a born host of the client, it is the address of the connection that the broker saw.
    hosts = {m.system_properties.message_id: m.system_properties.born_host for m in received}
    assert hosts["a"] == hosts["b"] == hosts["c"] != hosts["large"]


async def test_the_broker_checks_each_send_with_the_account_of_its_client(tmp_path):
    conf = write_rules(tmp_path / "rules")
    # mqproxy itself checks nothing here.
    async with Endpoint(tmp_path, config={"file": conf}, acl_enable=True, file=conf) as endpoint:
        accounts = [headers(APP), headers(READER), {}] * 2
        codes = [await send(endpoint, "same id", "Orders", headers=each) for each in accounts]
    assert codes == [OK, FORBIDDEN, FORBIDDEN] * 2


async def test_a_cancelled_send_gets_no_response_and_sends_no_further_message(tmp_path):
    async with Endpoint(tmp_path) as endpoint:
        await endpoint.create("T")
        await endpoint.send("T", b"first")
        both = pb.SendMessageRequest(messages=[message("T", b"a"), message("T", b"b")])
        call = FakeCall("SendMessage", both)
        sending = asyncio.ensure_future(endpoint.serve(call))
        await asyncio.sleep(0)
        call.cancel()
        sending.cancel()
        for body in (b"next", b"last"):
            await endpoint.send("T", body)
        bodies = [m.body for m in await endpoint.receive("T")]
    assert [body for body in bodies if body != b"a"] == [b"first", b"next", b"last"]
    assert call.answers.empty()


async def test_a_producer_registers_at_a_leader_that_the_shared_connection_finds(tmp_path, caplog):
    caplog.set_level("INFO")
    more = {"transaction_timeout_ms": 100, "transaction_check_interval_ms": 200}
    async with Endpoint(tmp_path, auto_create_topic_enable=False, **more) as endpoint:
        await endpoint.create("Other")
        with endpoint.telemetry(pb.Settings(publishing={"topics": [{"name": "T"}]})) as stream:
            await stream.command()
            await until(lambda: "c1: " in caplog.text, what="the failed lookup of the topic")
            await endpoint.create("T", "TRANSACTION")
            sent = await endpoint.send("T", kind=TRANSACTION)
            check = (await stream.command()).recover_orphaned_transaction_command
    assert check.transaction_id == sent.transaction_id

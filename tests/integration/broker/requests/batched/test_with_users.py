"""With users, sends and pulls stay on the batched paths, and a change of a user applies at once."""

from pathlib import Path

from ledgermq.remoting import frame
from ledgermq.remoting.acl.credentials import Credentials
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.remoting.message import decode_record
from tests.integration.broker.app.test_users import do, set_up
from tests.support import until
from tests.support.access import ADMIN, READER, RULES, signed, write_rules
from tests.support.brokers import Brokers
from tests.support.requests import pull_request, send_request
from tests.support.users import SHOP, WITH_USERS, update_user

from .clients import Served
from .frames import v2


def by(keys: Credentials, command: RemotingCommand) -> bytes:
    return frame.encode(signed(keys, command))[4:]


def send_to(topic: str) -> RemotingCommand:
    return request(RequestCode.SEND_MESSAGE_V2, v2(b=topic, e="0", i=""), b"x")


async def test_leader_and_follower_check_each_frame(tmp_path: Path) -> None:
    async with Brokers(tmp_path, nodes=3, **WITH_USERS) as group:
        await set_up(group)
        nodes = [await group.leader(), (await group.followers())[0]]
        wrong, send = Credentials("shop", "other"), by(SHOP, send_to("shop-eu"))
        clients = [Served(node).client() for node in nodes]
        for n, (node, client) in enumerate(zip(nodes, clients, strict=True)):
            # A follower connects to the leader, and the consumer group is created.
            await group.ask(node, signed(SHOP, send_request("shop-eu")))
            await group.ask(nodes[0], signed(SHOP, pull_request("shop-eu", 0)))
            for refused in (by(wrong, send_to("shop-eu")), by(SHOP, send_to("bills"))):
                assert client.offer(by(SHOP, send_to("shop-eu")), refused, send) == 1
            assert [reply.code for reply in await client.responses(2)] == [0, 0]
            await group.same_metadata()
            await until(lambda: len({app.reader.max_offset("shop-eu", 0) for app in nodes}) == 1)
            pull = pull_request("shop-eu", 3 * n + 2)
            assert client.offer(by(SHOP, pull), by(wrong, pull)) == 1
            assert decode_record((await client.responses(3))[2].body).born_host == client.remote

        held = by(SHOP, pull_request("shop-eu", 6, sys_flag=6))
        assert [client.offer(held) for client in clients] == [1, 1]
        await do(group, update_user("shop", user_status="disable"))
        for client in clients:
            refusal = (await client.responses(4))[3]
            assert (refusal.code, refusal.remark) == (
                ResponseCode.NO_PERMISSION, "User:shop is disabled.",
            )  # fmt: skip
            assert (client.offer(send), client.offer(held)) == (0, 0)


async def test_a_change_of_plain_acl_applies_to_a_held_pull(tmp_path: Path) -> None:
    conf = write_rules(tmp_path / "conf")
    async with Brokers(tmp_path, acl_enable=True, file=conf) as group:
        node = await group.leader()
        await group.ask(node, signed(ADMIN, send_request("Orders")))
        await group.ask(node, signed(ADMIN, pull_request("Orders", 0)))
        client = Served(node).client()
        assert client.offer(by(READER, pull_request("Orders", 1, sys_flag=6))) == 1
        write_rules(conf.parent, RULES.replace("Secret=DENY", "Orders=DENY"))
        assert (await client.responses(1))[0].code == ResponseCode.NO_PERMISSION

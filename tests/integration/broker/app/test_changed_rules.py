"""A change of plain_acl.yml removes only those consumers from their groups that lose a right."""

from pathlib import Path

import pytest

from ledgermq.remoting.acl.credentials import Credentials
from ledgermq.remoting.bodies.heartbeat import ConsumerData, HeartbeatData, SubscriptionData
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from tests.integration.broker.requests.batched.clients import Served
from tests.integration.broker.requests.batched.test_with_users import by
from tests.support import until
from tests.support.access import ADMIN, APP, READER, RULES, write_rules
from tests.support.brokers import Brokers

Consumer = tuple[str, Credentials, str]
WHITE = "globalWhiteRemoteAddresses:\n  - 10.1.2.3\n"


async def members_after(folder: Path, old: str, new: str, *consumers: Consumer) -> list[str]:
    """Return the ids of the consumers that stay in their group after the rules change to `new`."""
    conf = write_rules(folder / "conf", old)
    async with Brokers(folder, acl_enable=True, file=conf) as group:
        node = await group.leader()
        # The change deletes the account of "gone", so its removal shows that the change applies.
        for name, keys, topic in (*consumers, ("gone", READER, consumers[-1][2])):
            client = Served(node).client()
            if name == "gone":
                client.remote = "10.9.9.9:1"
            topics = [SubscriptionData(topic=topic)]
            data = [ConsumerData(group_name="orders", subscription_data_set=topics)]
            beat = HeartbeatData(client_id=name, consumer_data_set=data).encode()
            client.write(by(keys, request(RequestCode.HEART_BEAT, {}, beat)))
            assert (await client.responses())[0].code == 0
        write_rules(conf.parent, new.replace(READER.access_key, "renamed"))
        await until(lambda: "gone" not in node.clients.consumer_ids("orders"))
        return node.clients.consumer_ids("orders")


@pytest.mark.parametrize(
    ("old", "new"), [(RULES, WHITE + RULES), (WHITE + RULES, RULES)], ids=["added", "removed"]
)
async def test_a_white_address_does_not_matter_to_a_client_with_valid_keys(
    tmp_path: Path, old: str, new: str
) -> None:
    consumers = [("app", APP, "Orders")]
    if WHITE in old:
        consumers.append(("guesses", Credentials(APP.access_key, "guessed"), "Orders"))
    assert await members_after(tmp_path, old, new, *consumers) == ["app"]


@pytest.mark.parametrize(
    ("new", "left"),
    [(RULES, ["admin", "app"]), (RULES.replace("Orders=PUB|SUB", "Other=SUB"), ["admin"])],
    ids=["kept", "lost"],
)
async def test_a_member_needs_rights_for_its_own_topics(
    tmp_path: Path, new: str, left: list[str]
) -> None:
    consumers = ("app", APP, "Orders"), ("admin", ADMIN, "Other")
    assert await members_after(tmp_path, RULES, new, *consumers) == left

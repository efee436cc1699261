"""What the log of a server says about refused requests, and who sent forwarded ones."""

from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace
from typing import cast

import pytest

from ledgermq.base.errors import PeerError
from ledgermq.remoting.acl.access import Access
from ledgermq.remoting.acl.credentials import Credentials
from ledgermq.remoting.acl.file_accounts import read_account
from ledgermq.remoting.acl.guard import AccessGuard
from ledgermq.remoting.acl.needs import Need, Perm
from ledgermq.remoting.acl.rule_files import RuleFiles
from ledgermq.remoting.acl.rules import Rule, Rules
from ledgermq.remoting.acl.user_table import UserTable
from ledgermq.remoting.acl.users import User, asked_need
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request, response
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.names import TRACE_TOPIC
from ledgermq.remoting.registry import ProcessorRegistry
from tests.support.access import ADMIN, APP, READER, signed, write_rules


def test_a_client_that_connects_again_and_again_is_logged_once(
    caplog: pytest.LogCaptureFixture,
) -> None:
    registry = ProcessorRegistry()
    registry.add(RequestCode.SEND_MESSAGE, lambda _connection, _command: response(0))
    handler = AccessGuard(Rules).guard(registry).get(RequestCode.SEND_MESSAGE)
    assert handler is not None
    for remote in ("10.0.0.2:5", "10.0.0.2:6", "10.0.0.3:5"):
        client = cast(Connection, SimpleNamespace(remote=remote))
        with pytest.raises(PeerError, match="No accessKey is configured"):
            handler(client, request(RequestCode.SEND_MESSAGE))
    assert caplog.text.count(" refused: ") == 2, "once for each host"


@pytest.mark.parametrize(("name", "may_end"), [(APP.access_key, True), (READER.access_key, False)])
def test_a_transaction_is_ended_by_the_account_and_not_by_the_node_that_forwards(
    tmp_path: Path, name: str, may_end: bool
) -> None:
    write_rules(tmp_path)
    access = Access(RuleFiles(tmp_path), enabled=True)
    follower = cast(Connection, SimpleNamespace(remote="10.0.0.2:5"))
    fields = {"lmqHop": "1", "lmqClient": "10.0.0.9:5", "lmqAccount": name}
    command = signed(ADMIN, request(RequestCode.END_TRANSACTION, fields))
    assert access.allows(follower, command, Need("Orders", Perm.PUB)) is may_end


_T, _G = {"topic": "Bills"}, {"consumerGroup": "stock"}
_REPLIES = "C_REPLY_TOPIC"
_ASKED = [
    ("Topic:Bills", "Pub", request(RequestCode.SEND_MESSAGE_V2, {"b": "Bills"})),
    ("Topic:%RETRY%orders", "Pub", request(RequestCode.SEND_MESSAGE_V2, {"b": "%RETRY%orders"})),
    (f"Topic:{TRACE_TOPIC}", "Pub", request(RequestCode.SEND_MESSAGE_V2, {"b": TRACE_TOPIC})),
    (f"Topic:{_REPLIES}", "Pub", request(RequestCode.SEND_REPLY_MESSAGE_V2, {"b": _REPLIES})),
    (f"Topic:{_REPLIES}", "Sub", request(RequestCode.POP_MESSAGE, {"topic": _REPLIES})),
    ("Topic:Bills", "Sub", request(RequestCode.POP_MESSAGE, _T)),
    ("Group:stock", "Sub", request(RequestCode.UNREGISTER_CLIENT, _G)),
    ("Topic:Bills", "Get", request(RequestCode.QUERY_CONSUME_QUEUE, _T)),
    ("Group:stock", "Get", request(RequestCode.GET_CONSUME_STATS, _G)),
    ("Group:*", "List", request(RequestCode.GET_ALL_SUBSCRIPTIONGROUP_CONFIG)),
    ("Topic:Bills", "Create", request(RequestCode.UPDATE_AND_CREATE_TOPIC, _T)),
    ("Topic:Bills", "Delete", request(RequestCode.DELETE_TOPIC_IN_BROKER, _T)),
    (
        "Group:stock",
        "Delete",
        request(RequestCode.DELETE_SUBSCRIPTIONGROUP, {"groupName": "stock"}),
    ),
    ("Cluster:C", "Get", request(RequestCode.GET_BROKER_CONFIG)),
    ("Cluster:C", "Update", request(RequestCode.UPDATE_BROKER_CONFIG)),
]


@pytest.mark.parametrize("authorizes", [None, False, True])
def test_check_acl_gives_the_decision_of_the_request(authorizes: bool | None) -> None:
    """None: the server has only plain_acl.yml."""
    lines = {"limited-admin": {"admin": True}, "limited-app": {"groupPerms": ["orders=SUB"]}}
    common = {"secretKey": "password", "topicPerms": ["Bills=SUB"]}
    of_file = {n: read_account(common | own | {"accessKey": n}) for n, own in lines.items()}
    some = [Rule("Topic:Bills", ["Get", "Pub"]), Rule("Cluster:C", ["Get"])]
    stored = [
        User("normal", "password", False, True, some),
        User("super", "password", True, True, []),
        User("disabled", "password", True, False, []),
    ]
    table = UserTable(True, bool(authorizes), cluster="C", stored={u.name: u for u in stored})
    guard = AccessGuard(lambda: Rules(of_file), None if authorizes is None else table)
    for name in (*of_file, *table.stored, "unknown"):
        for resource, action, command in _ASKED:
            is_served = False
            with suppress(PeerError):
                guard.check("10.0.0.2:5", signed(Credentials(name, "password"), command))
                is_served = True
            allowed, reason = guard.explain(name, "10.0.0.2", asked_need(resource, action))
            assert allowed == is_served, (name, resource, action, reason)

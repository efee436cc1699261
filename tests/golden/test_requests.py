"""Where each request is served, who may send it and whether it is logged: `requests.txt`.

The file is a record of decisions, so that none changes by accident. After adding a request, run
this test with LEDGERMQ_REWRITE=1, and read the new line.
"""

import json
import logging
import os
from pathlib import Path

import pytest

from ledgermq.base.errors import PeerError
from ledgermq.broker.requests.handlers import make_registry
from ledgermq.remoting.acl.credentials import Credentials
from ledgermq.remoting.acl.guard import AccessGuard
from ledgermq.remoting.acl.rules import Account, Policy, Rules
from ledgermq.remoting.acl.user_table import UserTable
from ledgermq.remoting.acl.users import User
from ledgermq.remoting.codes import RequestCode, Where, permission_of
from ledgermq.remoting.command import request
from ledgermq.remoting.response_codes import ResponseCode
from tests.support.brokers import Brokers

PINNED = Path(__file__).with_name("requests.txt")
KEYS = Credentials("u", "p")
# Each value names its field, so the pinned permissions show which fields count.
FIELDS = (
    "topic",
    "b",
    "originTopic",
    "group",
    "groupName",
    "consumerGroup",
    "srcGroup",
    "destGroup",
)
BODY = {
    "consumerDataSet": [{"groupName": "body", "subscriptionDataSet": [{"topic": "body"}]}],
    "mqSet": [{"topic": "body"}],
    "acks": [{"c": "body", "t": "body"}],
    "topicConfigList": [{"topicName": "body"}],
    "groupConfigList": [{"groupName": "body"}],
    **dict.fromkeys(("topic", "groupName", "consumerGroup"), "body"),
}


def check(code: int, *, is_from_file: bool, is_admin: bool = False) -> str:
    """Return what the guard asks of an account that has every permission."""
    if permission_of(code).is_open:
        return "no signature"
    command = request(code, {name: name for name in FIELDS}, json.dumps(BODY).encode())
    KEYS.sign(command)
    asked = []
    if is_from_file:
        account = Account(KEYS, Policy([]), admin=is_admin, is_from_file=True)
        guard = AccessGuard(lambda: Rules({"u": account}))
    else:
        guard = AccessGuard(Rules, UserTable(True, True, None, "C", {"u": User("u", "p")}))
    guard._lacks = lambda _account, needs, _host: asked.extend(needs)
    try:
        guard.check("10.0.0.1:1", command)
    except PeerError as e:
        return "administrator" if "Super user" in e.remark or "admin" in e.remark else e.remark
    return ", ".join(map(str, asked)) or "nothing"


def served(code: RequestCode) -> str:
    where = code.row.where
    if not where & (Where.LEADER | Where.LEADER_WITHOUT_LEASE):
        return ((where & Where.ANY_NODE).name or "no broker").lower().replace("_", " ")
    return (
        "leader" + " or slave" * (Where.SLAVE in where) + ", with a lease" * (Where.LEADER in where)
    )


def test_requests_are_served_and_guarded_as_pinned(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    lines = []
    for code in sorted(RequestCode):
        caplog.clear()
        check(code, is_from_file=True, is_admin=True)
        logged = "; logged" * bool(caplog.records)
        user, file = (check(code, is_from_file=kind) for kind in (False, True))
        lines.append(
            f"{code:d} {code.name}: {served(code)}{logged}; a user needs {user};"
            f" an account of the file {'the same' if file == user else file}\n"
        )
    if os.environ.get("LEDGERMQ_REWRITE"):
        PINNED.write_text("".join(lines))
    assert lines == PINNED.read_text().splitlines(keepends=True)


async def test_servers_have_a_handler_for_exactly_their_rows(tmp_path: Path) -> None:
    at_brokers = Where.ANY_NODE | Where.LEADER | Where.LEADER_WITHOUT_LEASE
    async with Brokers(tmp_path, name_servers=1) as group:
        app = await group.leader()
        of_broker = {code for code, _ in make_registry(app.requests, app.gate).items()}
        assert of_broker == {code for code in RequestCode if code.row.where & at_brokers}
        for code in RequestCode:
            response = await group.client.request(await group.name_server(), request(code), 60_000)
            is_served = response.code != ResponseCode.REQUEST_CODE_NOT_SUPPORTED
            assert is_served == (Where.NAME_SERVER in code.row.where), code


def test_each_request_for_brokers_has_exactly_one_target() -> None:
    targets = Where.ANY_NODE | Where.LEADER | Where.LEADER_WITHOUT_LEASE
    for code in RequestCode:
        if code.row.where not in (Where.NAME_SERVER, Where.CLIENT, Where.JAVA_ONLY):
            assert len(code.row.where & targets) == 1, code

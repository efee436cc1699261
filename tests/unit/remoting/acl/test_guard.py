"""What the log of a server says about refused requests, and who sent forwarded ones."""

from pathlib import Path
from types import SimpleNamespace
from typing import cast

import pytest

from ledgermq.base.errors import PeerError
from ledgermq.remoting.acl.access import Access
from ledgermq.remoting.acl.guard import AccessGuard
from ledgermq.remoting.acl.needs import Need, Perm
from ledgermq.remoting.acl.rule_files import RuleFiles
from ledgermq.remoting.acl.rules import Rules
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request, response
from ledgermq.remoting.connection import Connection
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

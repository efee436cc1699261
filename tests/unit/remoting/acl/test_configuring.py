"""Without aclEnable=true, the configuration is changed from the server's own machine only."""

from types import SimpleNamespace
from typing import Any, cast

import pytest

from ledgermq.base.errors import PeerError
from ledgermq.remoting.acl.access import Access
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request, response
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.registry import ProcessorRegistry


def _serve(code: int, remote: str, local: str = "10.0.0.1:10911") -> Any:
    registry = ProcessorRegistry()
    registry.add(code, lambda _connection, _command: response(0))
    handler = Access().guarded(registry).get(code)
    assert handler is not None
    return handler(cast(Connection, SimpleNamespace(remote=remote, local=local)), request(code))


@pytest.mark.parametrize(
    "code", [RequestCode.UPDATE_BROKER_CONFIG, RequestCode.UPDATE_NAMESRV_CONFIG]
)
def test_only_this_machine_changes_the_configuration(code: int) -> None:
    assert _serve(code, "127.0.0.1:5").code == 0
    assert _serve(code, "10.0.0.1:5").code == 0
    assert _serve(code, "[::1]:5").code == 0
    with pytest.raises(PeerError, match=r"aclEnable=true .* run mqadmin there.* 10.0.0.2:5"):
        _serve(code, "10.0.0.2:5")


def test_other_requests_come_from_everywhere() -> None:
    assert _serve(RequestCode.UPDATE_AND_CREATE_TOPIC, "10.0.0.2:5").code == 0


async def test_loopback_hosts_count_as_this_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LEDGERMQ_LOOPBACK_HOSTS", "10.0.0.2:10921")
    code = RequestCode.UPDATE_BROKER_CONFIG
    assert (await _serve(code, "10.0.0.2:5")).code == 0
    for stranger in ("10.0.0.3:5", "10.0.0.3 via 10.0.0.2:5"):
        with pytest.raises(PeerError, match="run mqadmin there"):
            await _serve(code, stranger)

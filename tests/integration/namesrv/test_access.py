"""Who may ask a name server with aclEnable=true, and who may change one without."""

from pathlib import Path

import pytest

from ledgermq.namesrv.app import NamesrvApp
from ledgermq.remoting.client import RemotingClient
from ledgermq.remoting.codes import RequestCode as Code
from ledgermq.remoting.codes import ResponseCode
from ledgermq.remoting.command import request
from tests.support.access import ADMIN, APP, signed, write_rules


@pytest.fixture
def config(config, tmp_path: Path):
    config.change({"file": write_rules(tmp_path)}, "test")
    config.change({"acl_enable": True}, "test")
    return config


ROUTE = (Code.GET_ROUTEINFO_BY_TOPIC, {"topic": "Orders"})
REGISTER = (Code.REGISTER_BROKER, {"brokerName": "b", "brokerAddr": "10.0.0.1:10911"})
CONFIGURE = (Code.UPDATE_NAMESRV_CONFIG, {})


@pytest.mark.parametrize(
    ("who", "what", "code", "remark"),
    [
        (None, ROUTE, ResponseCode.NO_PERMISSION, "No accessKey"),
        (APP, ROUTE, ResponseCode.TOPIC_NOT_EXIST, "No topic route"),
        (APP, REGISTER, ResponseCode.NO_PERMISSION, "Need admin permission"),
        (APP, CONFIGURE, ResponseCode.NO_PERMISSION, "Need admin permission"),
        (None, REGISTER, ResponseCode.NO_PERMISSION, "No accessKey"),
        (ADMIN, CONFIGURE, ResponseCode.SUCCESS, ""),
    ],
)
async def test_each_request_needs_its_account(
    app: NamesrvApp, who, what, code: int, remark: str
) -> None:
    client, (asked, ext) = RemotingClient(), what
    try:
        command = signed(who, request(asked, dict(ext)))
        reply = await client.request(f"127.0.0.1:{app.port}", command, 5000)
    finally:
        await client.close()
    assert reply.code == code
    assert remark in (reply.remark or "")

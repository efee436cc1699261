"""The retries that wait for their delay when their consumer group is deleted."""

import pytest

from ledgermq.base.clock import wall_ms
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from ledgermq.remoting.headers.send import SendBackRequest
from tests.support import until
from tests.support.brokers import Brokers, pull_all
from tests.support.requests import group_request, heartbeat_request, send_request

thorough = pytest.mark.thorough
RETRY = "%RETRY%CG"


@pytest.mark.parametrize(
    ("steps", "expected"),
    [
        ("clean", "new"),
        pytest.param("keep topic", "new", marks=thorough),  # mqadmin deleteSubGroup -c
        pytest.param("clean clean", "new", marks=thorough),
        pytest.param("clean failover", "new", marks=thorough),
        pytest.param("keep", "old new", marks=thorough),
        pytest.param("join clean", "old new", marks=thorough),
        pytest.param("topic", "old new", marks=thorough),
    ],
)
async def test_they_end_with_the_stored_retries_of_a_stopped_group(tmp_path, steps, expected):
    async def ask(command):
        reply = await group.ask(await group.leader(), command)
        assert not reply.code, reply.remark
        return reply

    async def fail(body):
        await ask(group_request("CG"))
        offset = int((await ask(send_request("T", body))).ext["msgId"][-16:], 16)
        header = SendBackRequest(offset=offset, group="CG", delay_level=1, max_reconsume_times=9)
        await ask(request(RequestCode.CONSUMER_SEND_MSG_BACK, header.to_ext()))
        stored_ms = wall_ms()
        await until(lambda: wall_ms() > stored_ms)

    nodes, delay_ms = (3, 5000) if "failover" in steps else (1, 1000)
    async with Brokers(tmp_path, nodes=nodes, message_delay_levels_ms=(delay_ms,)) as group:
        await group.create_topic("T")
        await fail(b"old")
        for step in steps.split():
            if step == "join":
                await ask(heartbeat_request("one", "CG", "T", pops=False))
            elif step == "topic":
                await group.delete_topic(RETRY)
            elif step == "failover":
                await group.crash((await group.leader()).config.dleger_self_id)
            else:
                ext = {"groupName": "CG", "cleanOffset": str(step == "clean").lower()}
                await ask(request(RequestCode.DELETE_SUBSCRIPTIONGROUP, ext))
        await fail(b"new")
        leader = await group.leader()
        await (backlogs := leader.requests.groups.backlogs).prepare()
        assert backlogs.delayed.count(RETRY) == len(expected.split())
        await until(lambda: not backlogs.delayed.count(RETRY))
        assert [m.body.decode() for m in await pull_all(group, RETRY)] == expected.split()

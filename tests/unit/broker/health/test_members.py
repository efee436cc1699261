"""Asking the members: Go's reports may be empty, and show a failure only now and then."""

import asyncio
from itertools import chain, repeat

import pytest

from ledgermq.broker.consumers.health.members import ask_members
from ledgermq.broker.state.clients import ClientTable
from ledgermq.remoting.bodies.consumer import ConsumerRunningInfo, ProcessQueueInfo
from ledgermq.remoting.bodies.heartbeat import ConsumerData, HeartbeatData
from ledgermq.remoting.bodies.stats import MessageQueue
from ledgermq.remoting.command import response


class GoMember:
    """Sends these reports about its queue, and then repeats the last; None is an empty one."""

    def __init__(self, *states: ProcessQueueInfo | None, **properties: str) -> None:
        self._properties = properties
        self._states = chain(states, repeat(states[-1]))

    async def request(self, _command, _timeout_ms):
        state = next(self._states)
        info = ConsumerRunningInfo(mq_table={MessageQueue(): state}, properties=self._properties)
        return response(0, body=info.encode() if state else b"")


async def ask(*members: GoMember):
    clients = ClientTable()
    beat = HeartbeatData(client_id="a", consumer_data_set=[ConsumerData(group_name="g")])
    for member in members:
        clients.heartbeat(member, beat, address="a:1", language="GO", version=317, now_ms=0)
    return await ask_members(clients, "g", asyncio.Lock())


IN_HANDLER = ProcessQueueInfo(transaction_msg_count=1, transaction_msg_min_offset=5)
FAILED, DONE = (ProcessQueueInfo(cached_msg_count=1, cached_msg_min_offset=n) for n in (5, 6))


@pytest.mark.parametrize(
    ("later", "kept"),
    [(IN_HANDLER, IN_HANDLER), (FAILED, FAILED), (DONE, IN_HANDLER), (None, IN_HANDLER)],
    ids=["hangs", "fails", "succeeds", "no further report"],
)
async def test_go_is_asked_until_its_ordered_handler_returns(later, kept) -> None:
    [member] = await ask(GoMember(*[IN_HANDLER] * 9, later, IN_HANDLER))
    assert member.info.mq_table == {MessageQueue(): kept}


async def test_the_report_of_a_twin_does_not_replace_an_empty_one() -> None:
    members = await ask(GoMember(DONE), GoMember(None))
    assert [member.may_report_later for member in members] == [False, True]


@pytest.mark.parametrize(("start", "version", "count"), [(1, "a", 1), (2, "a", 2), (1, "b", 2)])
async def test_twins_differ_in_their_start_or_their_version(start, version, count) -> None:
    first = GoMember(DONE, PROP_CONSUMER_START_TIMESTAMP="1", PROP_CLIENT_VERSION="a")
    second = GoMember(DONE, PROP_CONSUMER_START_TIMESTAMP=str(start), PROP_CLIENT_VERSION=version)
    assert len(await ask(first, second)) == count

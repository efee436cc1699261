"""addPeer, removePeer and replacePeer ask the leader for one step after the other."""

import pytest

from ledgermq.admin.commands import group_members
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import response

from .conftest import GROUP, mqadmin

MEMBERS = "n0-h:1;n3-h:4"
REPLACE = ("replacePeer", "-b", GROUP, "-i", "n1", "-p", "n3-h:4")


def steps(*answers):
    """Return a handler that gives these answers, a code or (pending, members) each, in turn."""
    left = list(answers)

    def answer(_):
        found = left.pop(0)
        if isinstance(found, int):
            return response(found, "no leader")
        return response(0, ext={"pending": found[0], "members": found[1]})

    return answer


@pytest.fixture(autouse=True)
def hurry(monkeypatch):
    monkeypatch.setattr(group_members, "_POLL_S", 0)


async def test_reports_each_step_once_and_goes_on_without_a_leader(name_server, broker):
    broker.answers[RequestCode.CHANGE_MEMBERS] = steps(
        ("n3 gets the log", ""),
        ("n3 gets the log", ""),
        int(ResponseCode.SERVICE_NOT_AVAILABLE),
        ("", MEMBERS),
    )
    result = await mqadmin(*REPLACE, "-n", name_server)
    assert result.lines == [
        "n3 gets the log",
        f"waiting until {GROUP} has a leader",
        f"The members of {GROUP} are {MEMBERS}.",
    ]
    wishes = [c.ext for c in broker.asked if c.code == RequestCode.CHANGE_MEMBERS]
    assert wishes == [{"add": "n3-h:4", "remove": "n1"}] * 4


async def test_says_that_nothing_had_to_change(name_server, broker):
    broker.answers[RequestCode.CHANGE_MEMBERS] = steps(("", MEMBERS))
    result = await mqadmin("removePeer", "-b", GROUP, "-i", "n9", "-n", name_server)
    assert result.lines == [f"Nothing had to change. The members of {GROUP} are {MEMBERS}."]


async def test_prints_json(name_server, broker):
    broker.answers[RequestCode.CHANGE_MEMBERS] = steps(("n3 gets the log", ""), ("", MEMBERS))
    result = await mqadmin(*REPLACE, "--json", "-n", name_server)
    assert result.json == {"brokerName": GROUP, "members": MEMBERS.split(";")}


@pytest.mark.parametrize(
    ("group", "code", "told"),
    [
        (GROUP, ResponseCode.INVALID_PARAMETER, "no leader"),
        ("none", 0, "there is no group none"),
    ],
)
async def test_names_the_reason_of_a_refusal(name_server, broker, group, code, told):
    broker.answers[RequestCode.CHANGE_MEMBERS] = steps(int(code))
    result = await mqadmin("addPeer", "-b", group, "-p", "n3-h:4", "-n", name_server)
    assert result.code == 1
    assert told in result.err

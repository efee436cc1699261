"""`setConsumeMode`: pops are refused where Java's client would drop the messages."""

import pytest

from ledgermq.remoting.bodies.consumer import Connection, ConsumerConnection, ConsumerRunningInfo
from ledgermq.remoting.bodies.pop import RequestMode
from ledgermq.remoting.codes import RequestCode as Code
from ledgermq.remoting.command import response

from .conftest import CLUSTER, mqadmin


@pytest.mark.parametrize(
    ("language", "orderly", "mode", "is_set"),
    [
        ("JAVA", "true", "POP", False),
        ("JAVA", "true", "pull", True),
        ("JAVA", "false", "POP", True),
        ("PYTHON", "true", "POP", True),
    ],
)
async def test_orderly_listeners(name_server, broker, language, orderly, mode, is_set):
    known = ConsumerConnection(connection_set=[Connection(client_id="c", language=language)])
    info = ConsumerRunningInfo(properties={"PROP_CONSUMEORDERLY": orderly})
    broker.answers |= {
        Code.GET_CONSUMER_CONNECTION_LIST: lambda _: response(0, body=known.encode()),
        Code.GET_CONSUMER_RUNNING_INFO: lambda _: response(0, body=info.encode()),
        Code.SET_MESSAGE_REQUEST_MODE: lambda _: response(0),
    }
    words = ("-c", CLUSTER, "-t", "T", "-g", "cg", "-m", mode, "-q", "2")
    result = await mqadmin("setConsumeMode", "-n", name_server, *words)

    sent = [c.body for c in broker.asked if c.code == Code.SET_MESSAGE_REQUEST_MODE]
    assert ("MessageListenerOrderly" in result.err) is not is_set
    wanted = RequestMode(
        topic="T", consumer_group="cg", mode=mode.upper(), pop_share_queue_num=2
    ).encode()
    assert sent == [wanted] * is_set

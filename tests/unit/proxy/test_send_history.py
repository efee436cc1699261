"""Which sends of a gRPC client get the fields `once` and `again`."""

from unittest.mock import ANY

import pytest

from ledgermq.client.result import MessageQueue
from ledgermq.proxy.clients.send_history import SendHistory
from ledgermq.proxy.clients.traits import traits_of

NEW, RETRY, SHARED = (True, False, ANY), (True, True, ANY), (False, False, "")
QUEUE = MessageQueue("T", "a", 0)


def test_first_seconds_of_each_connection_may_have_retries():
    history = SendHistory("client", traits_of("JAVA"))
    assert [history.start("c", "id", ms, 0) for ms in (0, 4999, 5000)] == [RETRY, RETRY, NEW]
    assert (history.common_fields("c"), history.common_fields("d")) == (NEW, None)
    fields = [history.start("d", str(n), 6000, 0) for n in range(5000)]
    assert (fields[0], fields[-1]) == (RETRY, NEW)
    history.failed("c", "id", QUEUE)
    assert history.start("c", "id", 9000, 0) == RETRY


@pytest.mark.parametrize(
    ("language", "msg_id"), [("CPP", "id"), ("RUST", "id"), ("", "id"), ("GO", "x" * 129)]
)
def test_ids_that_may_name_several_calls(language, msg_id):
    history = SendHistory("client", traits_of(language))
    assert history.start("c", msg_id, 0, 3000) == SHARED
    history.failed("c", msg_id, QUEUE)
    assert not history.unsure


def test_python_retries_only_after_a_failure_a_timeout_or_a_reconnection():
    history = SendHistory("client", traits_of("PYTHON"))
    assert history.start("c", "id", 0, 100).once
    history.failed("c", "id", None)
    assert history.start("c", "id", 1, 100).once
    assert history.start("c", "id", 100, 200).once
    assert history.start("d", "id", 101, 200).once
    assert history.start("d", "id", 102, 200) == SHARED
    history.failed("d", "id", QUEUE)
    assert history.start("d", "id", 9000, 9100) == SHARED


@pytest.mark.parametrize(
    ("language", "count"), [("JAVA", 2), ("GO", 2), ("PYTHON", 2), ("HTTP", 6), ("DOTNET", 6)]
)
def test_sender_is_the_client_id_or_else_the_connection(language, count):
    histories = [SendHistory(client, traits_of(language)) for client in "aab"]
    sends = [one.start(remote, n, 0, 9) for one in histories for remote in "cd" for n in "12"]
    assert len({fields.sender for fields in sends}) == count

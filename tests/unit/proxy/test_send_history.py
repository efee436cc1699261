"""Which sends of a gRPC client get the fields `once` and `again`."""

import pytest

from ledgermq.client.result import MessageQueue
from ledgermq.proxy.clients.send_history import SendHistory
from ledgermq.proxy.clients.traits import traits_of

NEW, RETRY, SHARED = (True, False), (True, True), (False, False)
QUEUE = MessageQueue("T", "a", 0)


def test_first_seconds_of_each_connection_may_have_retries():
    history = SendHistory(traits_of("JAVA"))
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
    history = SendHistory(traits_of(language))
    assert history.start("c", msg_id, 0, 3000) == SHARED
    history.failed("c", msg_id, QUEUE)
    assert not history.unsure


def test_python_retries_only_after_a_failure_a_timeout_or_a_reconnection():
    history = SendHistory(traits_of("PYTHON"))
    assert history.start("c", "id", 0, 100).once
    history.failed("c", "id", None)
    assert history.start("c", "id", 1, 100).once
    assert history.start("c", "id", 100, 200).once
    assert history.start("d", "id", 101, 200).once
    assert history.start("d", "id", 102, 200) == SHARED
    history.failed("d", "id", QUEUE)
    assert history.start("d", "id", 9000, 9100) == SHARED

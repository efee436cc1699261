"""The causes of duplicates in a topic."""

from types import SimpleNamespace

import pytest

from ledgermq.local.chaos.auditing.duplicates import Duplicates
from ledgermq.tooling.report import findings
from ledgermq.tooling.report.figures import S
from ledgermq.tooling.report.record import Fault, RunRecord, TopicAudit

FAULTS = [Fault("kill all", (), 10 * S, 11 * S), Fault("deliver again", (), 20 * S, 21 * S)]
RUN = RunRecord(1, (), 0, 30 * S, faults=FAULTS, answers_ns=[9 * S, 15 * S])


def sent(born_s: float, msg_id: str) -> SimpleNamespace:
    return SimpleNamespace(
        key=None, keys=(), tag=None, body=b"order", born_timestamp_ms=int(born_s * 1000),
        msg_id=msg_id,
    )  # fmt: skip


@pytest.mark.parametrize(
    ("messages", "cause"),
    [
        pytest.param([sent(10, "a"), sent(10, "a")], "retried", id="the same id"),
        pytest.param([sent(10, "a"), sent(13, "b")], "resent", id="after a timeout"),
        pytest.param([sent(10, "a"), sent(10.1, "b")], "resent", id="after a short timeout"),
        pytest.param([sent(14, "a"), sent(17, "b")], "resent", id="before the recovery"),
        pytest.param([sent(5, "a"), sent(5.1, "b")], "sent_twice", id="at once"),
        pytest.param([sent(5, "a"), sent(10, "b")], "sent_twice", id="confirmed before a fault"),
        pytest.param([sent(20, "a"), sent(22, "b")], "sent_twice", id="a fault that fails no send"),
    ],
)
def test_cause_of_a_duplicate(messages: list, cause: str) -> None:
    for order in (messages, messages[::-1]):
        duplicates, topic = Duplicates(findings.unconfirmed(RUN), 0), TopicAudit("Orders", 2)
        for message in order:
            duplicates.add(message)
        duplicates.count_into(topic)
        assert getattr(topic, cause) == topic.duplicates == 1

"""Sends small messages during a run, to see when the broker group acknowledges none.

These are the only calls whose outcomes chaos knows, so they also test the log.
"""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import islice

from ledgermq import SendResult
from ledgermq.local.chaos.auditing.calls import Call, CallLog, key_order_in_log, own_record
from ledgermq.local.chaos.auditing.traffic import PROBE_TOPIC, Traffic, Unanswered
from ledgermq.local.cluster import Cluster
from ledgermq.local.errors import TrialError
from ledgermq.remoting.message.ids import parse_offset_msg_id
from ledgermq.tooling.load import Load, Shape
from ledgermq.tooling.report.figures import S
from ledgermq.tooling.report.record import RunRecord

from .terms import noting_terms

_KEY = "probe"
# At least 16 minutes of a run.
_MAX_CALLS = 100_000
_MAX_VIOLATIONS = 5
_READ_TIMEOUT_S = 10.0
_FIRST_SEND_S = 15.0


@contextmanager
def probing(cluster: Cluster, record: RunRecord, pause_s: float) -> Iterator[list[Call]]:
    """Record the acknowledgements and the leaders while the block runs; yield the calls.

    Raises:
        TrialError: the group acknowledges no send, even before the block.
    """
    names = {node.port: node.name for node in cluster.brokers}
    calls: list[Call] = []

    def note(number: int, sent: SendResult | None, seconds: float) -> None:
        now_ns, position = time.monotonic_ns(), None
        record.send_error = load.problem
        record.note_send(now_ns - int(seconds * S), now_ns, is_acknowledged=sent is not None)
        if sent:
            record.answers_ns.append(now_ns)
            _, port, position = parse_offset_msg_id(sent.offset_msg_id)
            record.note_leader(names[port], now_ns)
        if number < _MAX_CALLS:
            calls.append(Call(_KEY, _body(number), position is not None, position))

    shape = Shape(PROBE_TOPIC, pause_s=pause_s, key=_KEY, body=_body)
    load = Load(cluster.settings.name_server, shape, note)
    with noting_terms(cluster.settings, record), load:
        if not load.await_send(_FIRST_SEND_S):
            record.send_error = load.problem
            raise TrialError(record.with_send_error("No send was acknowledged before any fault"))
        yield calls
        load.check(_FIRST_SEND_S)


def _body(number: int) -> str:
    """Two calls have each body, and a broker must not take the second for a retry."""
    return f"probe {number // 2}"


def check_log(name_servers: str, calls: list[Call], record: RunRecord) -> None:
    """Record a violation if the log has lost or reordered messages of the probe."""
    try:
        with Traffic(name_servers, _READ_TIMEOUT_S) as traffic:
            messages = traffic.read_topic(PROBE_TOPIC, 2 * _MAX_CALLS)  # with room for copies
            records = {m.physical_offset: m.body.decode(errors="replace") for m in messages}
    except Unanswered as e:
        if record.program:
            record.program.warnings.append(f"Chaos could not check its own messages: {e}")
        return
    # The program may have deleted the topic, and with it the first records.
    first = min(records, default=0)
    log = CallLog([c for c in calls if c.position is None or c.position >= first], records)
    record.violations += [
        f"the group: {text}"
        for rule in (own_record, key_order_in_log)
        for text in islice(rule(log), _MAX_VIOLATIONS)
    ]

"""Sends small messages during a run, to see when the broker group acknowledges none.

These are the only calls whose outcomes chaos knows, so they also test the log.
"""

import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count, islice

from ledgermq import ClientError, sync
from ledgermq.local.cluster import wait_for
from ledgermq.local.errors import TrialError
from ledgermq.remoting.message.ids import parse_offset_msg_id

from .calls import Call, CallLog, key_order_in_log, own_record
from .field import CLIENTS, Field
from .record import RunRecord
from .traffic import PROBE_TOPIC, Traffic, Unanswered

_KEY = "probe"
# At least 16 minutes of a run.
_MAX_CALLS = 100_000
_MAX_VIOLATIONS = 5
_READ_TIMEOUT_S = 10.0
_FIRST_SEND_S = 15.0


@contextmanager
def probing(field: Field, record: RunRecord, pause_s: float) -> Iterator[list[Call]]:
    """Record the acknowledgements and the leaders while the block runs; yield the calls.

    Raises:
        TrialError: the group acknowledges no send, even before the block.
    """
    names = {node.port: node.name for node in field.brokers}
    calls: list[Call] = []
    ended = threading.Event()

    def probe() -> None:
        with sync.Producer("ledgermq-chaos", field.name_servers_for(CLIENTS)) as producer:
            for number in count():
                if ended.wait(pause_s):
                    return
                # Two calls have each body, and a broker must not take the second for a retry.
                body, position = f"probe {number // 2}", None
                try:
                    sent = producer.send(PROBE_TOPIC, body, key=_KEY)
                except ClientError as e:
                    record.send_error = str(e)
                else:
                    record.send_error = ""
                    record.answers_ns.append(time.monotonic_ns())
                    _, port, position = parse_offset_msg_id(sent.offset_msg_id)
                    record.note_leader(names[port], time.monotonic_ns())
                if number < _MAX_CALLS:
                    calls.append(Call(_KEY, body, position is not None, position))

    with ThreadPoolExecutor(1) as thread:
        done = thread.submit(probe)
        try:
            if not wait_for(lambda: record.answers_ns or done.done() or None, _FIRST_SEND_S):
                raise TrialError(
                    record.with_send_error("No send was acknowledged before any fault")
                )
            yield calls
        finally:
            ended.set()
    done.result()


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

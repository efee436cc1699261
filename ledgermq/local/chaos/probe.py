"""Sends small messages during a run, to see when the broker group acknowledges none."""

import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

from ledgermq import ClientError, sync
from ledgermq.remoting.message.ids import parse_offset_msg_id

from .field import CLIENTS, Field
from .record import RunRecord
from .traffic import PROBE_TOPIC


@contextmanager
def probing(field: Field, record: RunRecord, pause_s: float) -> Iterator[None]:
    """Record the acknowledgements and the leaders while the block runs."""
    names = {node.port: node.name for node in field.brokers}
    ended = threading.Event()

    def probe() -> None:
        with sync.Producer("ledgermq-chaos", field.name_servers_for(CLIENTS)) as producer:
            while not ended.wait(pause_s):
                with suppress(ClientError):
                    sent = producer.send(PROBE_TOPIC, "probe")
                    record.answers_ns.append(time.monotonic_ns())
                    port = parse_offset_msg_id(sent.offset_msg_id.partition(",")[0]).port
                    record.note_leader(names[port], time.monotonic_ns())

    with ThreadPoolExecutor(1) as thread:
        done = thread.submit(probe)
        try:
            yield
        finally:
            ended.set()
    done.result()

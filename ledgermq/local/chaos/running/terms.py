"""Records the terms of a run, from the leaders that its brokers remember."""

import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager

from ledgermq.client.admin.status import BrokerStatus
from ledgermq.local.cluster.settings import Settings
from ledgermq.local.cluster.view import ClusterView
from ledgermq.tooling.report.figures import MS
from ledgermq.tooling.report.record import RunRecord

_PAUSE_S = 1.0


@contextmanager
def noting_terms(settings: Settings, record: RunRecord) -> Iterator[None]:
    """Ask the brokers each second while the block runs, and once more at its end."""
    ended = threading.Event()

    def note() -> None:
        # With its own connections, a broker that is slow to respond delays no fault.
        with closing(ClusterView(settings)) as cluster:
            is_last = False
            while not is_last:
                is_last = ended.wait(_PAUSE_S)
                for node in cluster.brokers:
                    status, now_ns = BrokerStatus(cluster.status(node)), time.monotonic_ns()
                    for seen in status.leaders:
                        record.note_term(seen.term, seen.node, now_ns - seen.first_age_ms * MS)

    thread = threading.Thread(target=note, name="terms")
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()

"""The checked load on one broker group, with the record of its pauses and counts."""

import time
from typing import Self

from ledgermq import SendResult
from ledgermq.tooling.load import Load, Shape
from ledgermq.tooling.report.figures import S, many
from ledgermq.tooling.report.record import DrillRecord, RunRecord
from ledgermq.tooling.waiting import wait_for

from .group import BrokerGroup, Member

TOPIC = "ledgermq-drill"


class MeasuredLoad:
    """A load that runs within a `with` block, and fills `record` and its part `found`."""

    def __init__(self, group: BrokerGroup, leader: Member, name_servers: str, shape: Shape) -> None:
        status = leader.status
        self.found = DrillRecord(group.cluster, group.name, status.node, status.term)
        nodes = tuple(sorted({status.node, *status.peers}))
        self.record = RunRecord(0, nodes, time.monotonic_ns(), drill=self.found)
        self._load = Load(name_servers, shape, self._note_send, self._note_arrival)

    def __enter__(self) -> Self:
        self._load.__enter__()
        return self

    def __exit__(self, *_: object) -> None:
        self._load.close()

    def _note_send(self, _number: int, sent: SendResult | None, seconds: float) -> None:
        now_ns = time.monotonic_ns()
        self.record.note_send(now_ns - int(seconds * S), now_ns, is_acknowledged=bool(sent))
        if sent:
            self.record.answers_ns.append(now_ns)

    def _note_arrival(self) -> None:
        self.found.arrivals_ns.append(time.monotonic_ns())

    def flow_problem(self, timeout_s: float) -> str:
        """Wait until a new message is acknowledged and delivered; else return the problem."""
        load = self._load
        if not load.await_send(timeout_s):
            problem = f"no send was acknowledged within {timeout_s:g} s"
        else:
            sent = load.counts.acknowledged
            if wait_for(lambda: load.counts.received + load.counts.lost >= sent or None, timeout_s):
                return ""
            problem = f"the consumer did not get its messages within {timeout_s:g} s"
        return f"{problem}: {load.problem}" if load.problem else problem

    def finish(self, timeout_s: float) -> None:
        """End the sends, wait for the acknowledged messages, and record the counts."""
        record, found = self.record, self.found
        record.ended_ns = time.monotonic_ns()
        counts = self._load.check(timeout_s)
        record.read, found.failed_sends = counts.received, counts.failed
        found.lost, found.repeated = counts.lost, counts.repeated
        if counts.awaited:
            found.problems.append(f"{many(counts.awaited, 'acknowledged message')} did not arrive")

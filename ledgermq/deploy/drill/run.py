"""Runs the checked load through one fault, and records what happens."""

import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

from ledgermq.base.errors import LedgerMQError
from ledgermq.tooling.errors import CommandError
from ledgermq.tooling.load import CHECK_S
from ledgermq.tooling.processes import interrupts_held
from ledgermq.tooling.report.figures import MS, RECOVERY_NS, S
from ledgermq.tooling.report.record import Fault, RunRecord
from ledgermq.tooling.waiting import wait_for

from . import shell
from .group import BrokerGroup, Member, Poll
from .measured import MeasuredLoad

HAND_OVER = "hand-over"
_CALM_S, _POLL_S = 2.0, 0.1
# A leader that still works so long after the fault's command was not hit by it.
_UNHIT_S = 10.0
_NO_GROUP_ADDRESS = (
    "This broker group has no group address, so Java's and Go's clients pause longer than this"
    " client: see docs/failover.md."
)

_now = time.monotonic_ns


@dataclass(frozen=True, slots=True)
class Plan:
    """The settings of a drill.

    Attributes:
        fault, repair: command lines for the shell; without a fault, the leader hands over.
        limit_ms: the longest pause that passes.
        timeout_s: limits each command and each wait.
    """

    fault: str
    repair: str
    limit_ms: int | None
    timeout_s: float


class Drill:
    """One drill of a healthy broker group; `tell` gets a sentence for each step."""

    def __init__(
        self,
        group: BrokerGroup,
        leader: Member,
        plan: Plan,
        load: MeasuredLoad,
        tell: Callable[[str], None],
    ) -> None:
        self._group, self._leader, self._plan, self._tell = group, leader, plan, tell
        self._load, self._record, self._found = load, load.record, load.found
        self._found.limit_ms = plan.limit_ms

    def run(self) -> RunRecord:
        """Run it under its load. The repair runs whatever follows the fault's start.

        Raises:
            CommandError: the load or the group did not work before the fault.
        """
        record, found = self._record, self._found
        with self._load:
            self._warm_up()
            begun_ns = record.calm_until_ns = _now()
            try:
                self._cause_fault()
                self._await_failover()
            finally:
                self._repair()
            self._await_members()
            healed_ns = _now()
            # A member that returns may disturb the group, and one that hands over may stop later.
            time.sleep(RECOVERY_NS / S)
            if not found.problems and self._group.troubles(self._poll()):
                found.caught_up_ns = 0
                self._await_members()
                healed_ns = _now()
            kind = self._plan.fault or HAND_OVER
            record.faults.append(Fault(kind, (found.leader,), begun_ns, healed_ns))
            works = not found.problems and self._await_flow()
            self._load.finish(CHECK_S if works else min(CHECK_S, self._plan.timeout_s))
        for _, seen in sorted(record.terms.items()):
            record.note_leader(seen.node, max(seen.at_ns, record.begun_ns))
        if not self._leader.status.group_address:
            found.warnings.append(_NO_GROUP_ADDRESS)
        return record

    def _poll(self) -> Poll:
        time.sleep(_POLL_S)
        poll = self._group.poll()
        for member in poll.members.values():
            for node, term, age_ms, _ in member.status.leaders:
                if term >= self._found.term:
                    self._record.note_term(term, node, member.at_ns - age_ms * MS)
        return poll

    def _warm_up(self) -> None:
        if not self._await_flow():
            raise CommandError(f"No drill: even without a fault, {self._found.problems[0]}")
        time.sleep(_CALM_S)
        # The user has confirmed this leader, perhaps long ago, and the commands name it.
        if (now := self._group.require_health()).status.term != self._found.term:
            raise CommandError("No drill: the group has had an election meanwhile. Run it again.")
        self._leader = now

    def _cause_fault(self) -> None:
        if not self._plan.fault:
            self._tell(f"Asking {self._found.leader} to hand over ...")
            try:
                self._group.hand_over(self._leader)
            except LedgerMQError as e:
                self._found.warnings.append(f"The hand-over has failed: {e}")
            return
        self._tell(f"Running the fault: {self._plan.fault}")
        # It may have worked all the same: ssh fails if the command ends its connection.
        if failure := shell.run(self._plan.fault, self._plan.timeout_s):
            self._found.warnings.append(f"The fault's command {failure}.")

    def _await_failover(self) -> None:
        found, unhit_ns = self._found, _now() + int(min(_UNHIT_S, self._plan.timeout_s / 2) * S)

        def settled_leader() -> Member | None:
            leader = self._poll().leader
            works_on = self._record.answers_ns[-1] > max(unhit_ns, _now() - S)
            return leader if leader and (leader.status.term > found.term or works_on) else None

        if (
            leader := wait_for(settled_leader, self._plan.timeout_s) or self._poll().leader
        ) is None:
            found.problems.append(f"no leader within {self._plan.timeout_s:g} s")
            return
        found.new_leader, found.new_term = leader.status.node, leader.status.term
        if found.new_term > found.term:
            self._tell(f"{found.new_leader} leads term {found.new_term}.")
        self._await_flow()

    def _await_flow(self) -> bool:
        """Wait until a new message is acknowledged and delivered; else note the problem."""
        if problem := self._load.flow_problem(self._plan.timeout_s):
            self._found.problems.append(problem)
        return not problem

    def _repair(self) -> None:
        if not self._plan.repair:
            return
        with interrupts_held():
            # After the loss of the terminal, printing fails.
            with suppress(OSError):
                self._tell(f"Running the repair: {self._plan.repair}")
            if failure := shell.run(self._plan.repair, self._plan.timeout_s, must_finish=True):
                self._found.problems.append(f"the repair's command {failure}")
                self._tell(f"The repair {failure}, so the fault may still be in effect.")

    def _await_members(self) -> None:
        """Wait until all members have caught up, and note when the old leader has."""
        found, troubles = self._found, {}
        is_hit = found.new_term != found.term
        timeout_s = self._plan.timeout_s if is_hit else min(_UNHIT_S, self._plan.timeout_s)

        def is_whole() -> bool | None:
            nonlocal troubles
            troubles = self._group.troubles(self._poll())
            if (
                is_hit
                and not found.caught_up_ns
                and troubles.keys().isdisjoint({found.leader, self._group.name})
            ):
                found.caught_up_ns = _now()
            return not troubles or None

        self._tell("Waiting until all members have caught up ...")
        wait_for(is_whole, timeout_s)
        found.problems += [
            f"after {timeout_s:g} s, {name} {trouble}" for name, trouble in troubles.items()
        ]

"""Faults, leaders and answers of a chaos run, for figures and report.

Times are in ns, from the same monotonic clock as those of the history.
"""

from collections import deque
from dataclasses import dataclass, field
from typing import NamedTuple

LINES_KEPT = 2000


class Fault(NamedTuple):
    """An injected fault.

    Attributes:
        kind: its name in the catalogue, for example "kill the leader".
        victims: the affected nodes or links, for example "n1" or "n0-n2".
        begun_ns: time at which it was in effect.
        healed_ns: time of the repair; a killed node was started then.
    """

    kind: str
    victims: tuple[str, ...]
    begun_ns: int
    healed_ns: int


class LeaderSeen(NamedTuple):
    """A change of the ready leader; "" if there was none from then on."""

    at_ns: int
    node: str


class CatchUp(NamedTuple):
    """A node received the part of the log that it had missed.

    Attributes:
        behind_bytes: length of the missing part.
        begun_ns: time at which the node was back.
        ended_ns: time at which it had this part.
    """

    node: str
    behind_bytes: int
    begun_ns: int
    ended_ns: int


class Printed(NamedTuple):
    """A line that a user's program printed."""

    at_ns: int
    text: str


@dataclass(slots=True)
class ProgramRecord:
    """What a user's program did during a run.

    Attributes:
        command: its command line.
        exit_code: as a shell has it, 128 and more after a signal; None while it runs.
        printed: its last lines.
    """

    command: str
    begun_ns: int
    ended_ns: int = 0
    exit_code: int | None = None
    printed: deque[Printed] = field(default_factory=lambda: deque(maxlen=LINES_KEPT))


@dataclass(slots=True)
class RunRecord:
    """One run.

    Attributes:
        seed: random seed of the faults and their times.
        nodes: names of the brokers.
        impossible: kinds of faults that are not possible on this machine or for this user.
        calm_until_ns: time at which the first fault was started, 0 without faults. Its `begun_ns`
            is up to a second later.
        answers_ns: time of each acknowledgement, ascending.
        read: number of messages that consumers got.
        violations: violations found by the checker.
        again: the command that repeats the same faults.
        program: the user's program that ran meanwhile.
    """

    seed: int
    nodes: tuple[str, ...]
    begun_ns: int
    ended_ns: int = 0
    calm_until_ns: int = 0
    faults: list[Fault] = field(default_factory=list)
    leaders: list[LeaderSeen] = field(default_factory=list)
    catch_ups: list[CatchUp] = field(default_factory=list)
    impossible: set[str] = field(default_factory=set)
    answers_ns: list[int] = field(default_factory=list)
    read: int = 0
    violations: list[str] = field(default_factory=list)
    again: str = ""
    program: ProgramRecord | None = None

    def note_leader(self, node: str, at_ns: int) -> None:
        """Note which node leads at this time."""
        if not self.leaders or self.leaders[-1].node != node:
            self.leaders.append(LeaderSeen(at_ns, node))

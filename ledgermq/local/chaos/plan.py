"""The settings of a run of `ledgermq chaos`."""

import sys
from dataclasses import dataclass
from pathlib import Path

SERVICE_TIME_LIMIT_S = 120
# The faults of a run without a user's program.
DRILL = ("leader cut off from its peers", "slow links of the leader", "kill the leader")
# This file in LEDGERMQ_CHAOS_FOLDER ends `own_load`.
FAULTS_ENDED = "faults-ended"


@dataclass(frozen=True, slots=True)
class Plan:
    """Settings of a run.

    Attributes:
        command: program and arguments; none for `own_load`, which gets each of `kinds` once.
        seed: random seed of the faults and their times.
        faults: number of faults; None: until the program ends.
        kinds: names of the faults; None: all that are possible.
        toxiproxy: the server's program; None: no faults of links.
        expected: the values of `--expect`.
        workers, check, setup: command lines for the shell.
        time_limit_s: the value of `--time-limit`.
    """

    command: tuple[str, ...]
    seed: int
    faults: int | None = None
    kinds: tuple[str, ...] | None = None
    toxiproxy: Path | None = None
    expected: tuple[str, ...] = ()
    workers: tuple[str, ...] = ()
    check: str | None = None
    time_limit_s: float | None = None
    setup: str | None = None

    @property
    def program(self) -> tuple[str, ...]:
        """The command that produces the load."""
        return self.command or (sys.executable, "-P", "-m", f"{__package__}.running.own_load")

    @property
    def is_service(self) -> bool:
        """Whether the run tests a service."""
        return bool(self.workers or self.check)

    @property
    def limit_s(self) -> float:
        """The time limit of each step: the set-up, the program, the backlog and the check."""
        return self.time_limit_s or (SERVICE_TIME_LIMIT_S if self.is_service else float("inf"))

"""The verdict of a run with a user's program, and the way to its failure. No I/O."""

import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from datetime import datetime
from typing import NamedTuple

from . import situations
from .figures import S
from .findings import hits
from .record import INTERRUPTED, Fault, Printed, ProgramRecord, RunRecord
from .suspects import likely_bugs

PASSED, FAILED, NOT_TESTED, WAS_INTERRUPTED = "passed", "failed", "not tested", "interrupted"
NO_HIT = "no fault hit the program's traffic"
_CHECK, _PROGRAM = "the check", "the program"
_SHOWN_LINES = 12
_SHOWN_FAULTS = 3
_TIME = re.compile(r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(?:[.,]\d+)?(?:Z|[+-]\d\d:?\d\d)?")


class Failure(NamedTuple):
    """What leads to the bug.

    Attributes:
        source: the command that failed, such as "the check"; "" if none did.
        output: its last lines.
        at_ns: the time of the first failure; None if that is unknown.
        faults: those nearest to that time, the nearest first; without it, all that hit traffic.
        bugs: the likely ones.
    """

    source: str
    output: list[str]
    at_ns: int | None
    faults: list[Fault]
    bugs: list[situations.Bug]


def verdict(record: RunRecord, program: ProgramRecord) -> str:
    """Return PASSED, FAILED, NOT_TESTED or WAS_INTERRUPTED."""
    if record.violations:
        return FAILED
    if program.own_exit_code == INTERRUPTED:
        return WAS_INTERRUPTED
    # An incomplete audit has a warning of its own, and does not know all traffic.
    is_unknown = bool(record.faults and program.audit.incomplete)
    return PASSED if is_unknown or hits(record, program.audit) else NOT_TESTED


def verdict_text(record: RunRecord, program: ProgramRecord) -> str:
    """Return the verdict; that of a passed run names the situations that it may have lacked."""
    word = verdict(record, program)
    return f"{word}. {gaps}" if word == PASSED and (gaps := gaps_text(record)) else word


def gaps_text(record: RunRecord) -> str:
    """Name the situations that never occurred, and those in doubt; "" if there are none."""
    found = situations.coverage(record)
    states = situations.NOT_TESTED, situations.UNKNOWN
    return " ".join(
        f"{state.capitalize()}: {names}."
        for state in states
        if (names := situations.named(found, state))
    )


def exit_code(record: RunRecord, program: ProgramRecord) -> int:
    """Return the exit code of the program, else that of the check, else 1 unless it has passed."""
    of_check = program.check.exits[0].code if program.check and program.check.exits else 0
    failing = {FAILED, NOT_TESTED} if program.is_service else {FAILED}
    return program.own_exit_code or of_check or int(verdict(record, program) in failing)


def failure(record: RunRecord, program: ProgramRecord) -> Failure | None:
    """Return the first failure of a run; None if the run has not failed."""
    if not record.violations:
        return None
    source, lines, at_ns = _failed_command(program)
    named_ns, symptom = min(_times_named(lines, record), default=(None, ""))
    at_ns = at_ns if named_ns is None else named_ns
    if at_ns is None:
        faults = hits(record, program.audit)
    else:
        faults = sorted(record.faults, key=lambda f: _distance_ns(f, at_ns))[:_SHOWN_FAULTS]
    texts = [line.text for line in lines]
    # Only these two judge the results, and the program also prints its errors of sends.
    judged = {_CHECK: [symptom, *texts], _PROGRAM: [symptom, *texts[-1:]]}.get(source)
    bugs = likely_bugs(situations.coverage(record), judged, named_ns) if judged else []
    return Failure(source, texts[-_SHOWN_LINES:], at_ns, faults, bugs)


def bugs_text(found: Failure) -> str:
    """Suggest the likely bugs of a failure, with their fixes; "" if there is none."""
    bugs = ". Or: ".join(f"{bug.name}; {bug.fix}" for bug in found.bugs)
    return bugs and f"Likely bug: {bugs}."


def faults_text(record: RunRecord, found: Failure) -> str:
    """Describe the faults of a failure in a sentence."""
    if not found.faults:
        return f"{NO_HIT.capitalize()}."
    if found.at_ns is None:
        kinds = ", ".join(dict.fromkeys(fault.kind for fault in found.faults))
        return f"The time of the first failure is unknown. These faults hit the traffic: {kinds}."

    def second(at_ns: int) -> str:
        return f"{(at_ns - record.begun_ns) / S:.1f}"

    faults = ", ".join(
        f"{fault.kind} ({second(fault.begun_ns)} to {second(fault.healed_ns)} s)"
        for fault in sorted(found.faults, key=lambda fault: fault.begun_ns)
    )
    return f"Faults around the first failure, at {second(found.at_ns)} s: {faults}."


def _failed_command(program: ProgramRecord) -> tuple[str, list[Printed], int | None]:
    """Return the name, the output and the time of the first exit of the command that failed."""
    if program.setup and program.setup.has_failed:
        return "the setup", list(program.setup.printed), None
    for worker in program.workers:
        if worker.has_failed:
            return worker.name, list(worker.printed), worker.exits[0].at_ns
    if program.check and program.check.has_failed:
        return _CHECK, list(program.check.printed), None
    if program.own_exit_code:
        return _PROGRAM, list(program.printed), program.ended_ns
    return "", [], None


def _times_named(lines: Sequence[Printed], record: RunRecord) -> Iterator[tuple[int, str]]:
    """Yield the ISO 8601 times of the run that lines name, each with its line."""
    for line in lines:
        for text in _TIME.findall(line.text):
            with suppress(ValueError, OverflowError):
                at_ns = int(datetime.fromisoformat(text).timestamp() * S) + record.shift_ns
                # The time stamp of a log line is the time of the output, not of the failure.
                if record.begun_ns <= at_ns < line.at_ns - S:
                    yield at_ns, line.text


def _distance_ns(fault: Fault, at_ns: int) -> int:
    return max(0, fault.begun_ns - at_ns, at_ns - fault.healed_ns)

"""The result of a check of `mqadmin doctor`."""

from typing import NamedTuple


class Finding(NamedTuple):
    """Something that is wrong, why, how it shows, what repairs it, and where code hangs."""

    problem: str
    cause: str
    evidence: str
    repair: str
    stack: str = ""

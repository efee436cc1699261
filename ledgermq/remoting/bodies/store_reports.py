# ruff: noqa: RUF012 (msgspec gives every instance an empty dict of its own)
"""What a node reports about its store."""

from enum import StrEnum
from typing import ClassVar

from .base import Body


class StoreKind(StrEnum):
    """The kinds of reports; a tool ignores those that it does not know."""

    FAILED_APPEND = "failed_append"
    UNFREED_SPACE = "unfreed_space"
    ASIDE_FILES = "aside_files"
    LOST_LOG = "lost_log"
    KNOWN_LOST_LOG = "known_lost_log"
    LOST_RECORDS = "lost_records"
    # The physical offsets of some of those records, joined by spaces.
    LOST_POSITIONS = "lost_positions"
    NEW_GROUP = "new_group"
    POWER_LOSS = "power_loss"
    ASYNC_FLUSH = "async_flush"


class StoreReports(Body):
    """Response to 77032: the evidence of each report, by its kind."""

    always_plain: ClassVar[bool] = True

    reports: dict[str, str] = {}

"""What `apply` has set on a machine; the machine keeps it in /etc/ledgermq. No I/O."""

from collections.abc import Mapping
from typing import Final

import msgspec

from ledgermq.tooling.errors import CommandError

from .plan import Layout

RECORD_FILE: Final = "applied.json"

# The values of keys; None stands for a missing line.
Values = dict[str, str | None]


class Change(msgspec.Struct, frozen=True):
    """A state of the folder: its place among those that were applied, and a hash of its content."""

    number: int = 0
    digest: str = ""


class Applied(msgspec.Struct, frozen=True, omit_defaults=True):
    """The keys that `apply` manages in one file.

    Attributes:
        values: what it has set. If the file differs, somebody else has changed it.
        undo, values_before: what to put back, until the server has worked with the new values.
    """

    values: Values = {}
    undo: Values = {}
    values_before: Values = {}


class Record(msgspec.Struct, omit_defaults=True):
    """The last change of a machine, and its managed keys by the names of their files.

    Attributes:
        layout: that of the folder, for `init --recover`.
    """

    change: Change = Change()
    files: dict[str, Applied] = {}
    layout: Layout = Layout()


def record_in(files: Mapping[str, bytes], place: str) -> Record:
    """Return the record among a machine's files; raises CommandError if it is damaged."""
    try:
        return msgspec.json.decode(files.get(RECORD_FILE, b"{}"), type=Record)
    except msgspec.DecodeError as e:
        raise CommandError(
            f"{RECORD_FILE} in {place} is damaged: {e}. Use that of another machine, or remove it."
        ) from e

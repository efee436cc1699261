"""A file in the log folder that tells `ledgermq ready` of a server that has refused to start.

Without it, a name server alone would make its machine look ready, and an upgrade would go on.
"""

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from .logs import log_home

_SUFFIX: Final = ".refused"
# The systemd units have their log folders there.
_OF_UNITS: Final = Path("/var/log/ledgermq")


def save(program: str, reason: str) -> None:
    """Write why a program does not start; without a reason, remove its file."""
    file = log_home() / f"{program}{_SUFFIX}"
    with suppress(OSError):  # the program prints the reason too
        if reason:
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(reason, "utf-8")
        else:
            file.unlink(missing_ok=True)


def saved() -> Iterator[tuple[Path, str]]:
    """Yield each file of this machine, and its reason."""
    for file in sorted({*log_home().glob(f"*{_SUFFIX}"), *_OF_UNITS.glob(f"*/*{_SUFFIX}")}):
        with suppress(OSError):
            yield file, file.read_text("utf-8", "replace")

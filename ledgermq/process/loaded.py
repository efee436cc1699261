"""A mark in a service's folder that tells `ledgermq apply` what its server has loaded.

It is a short symbolic link, which needs no room on a full disk.
"""

import hashlib
import os
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

from ledgermq import __version__
from ledgermq.base.config.properties import decode, parse_all
from ledgermq.base.errors import CallerError

_FILE: Final = ".loaded"
_INSTALLATION: Final = os.path.realpath(sys.prefix), __version__
# systemd sets it to the folder of a unit's StateDirectory=.
FOLDER_VARIABLE: Final = "STATE_DIRECTORY"


def save(file: Path | None) -> None:
    """Record that this process runs with the settings that the file has now."""
    if file and (folder := os.environ.get(FOLDER_VARIABLE)):
        with suppress(OSError, CallerError):  # `apply` reports a missing mark
            forget(Path(folder))
            Path(folder, _FILE).symlink_to(_stamp(os.getpid(), file, _INSTALLATION))


def is_current(
    file: Path, pid: int, folder: str, installation: tuple[str, str] = _INSTALLATION
) -> bool:
    """Whether the process with this folder runs an installation, with the file as it is now.

    Args:
        installation: its real path and its version; by default this one.
    """
    with suppress(OSError, CallerError):
        return bool(folder) and str(Path(folder, _FILE).readlink()) == _stamp(
            pid, file, installation
        )
    return False


def forget(folder: Path) -> None:
    """Let the process with this folder count as outdated."""
    (folder / _FILE).unlink(missing_ok=True)


def _stamp(pid: int, file: Path, installation: tuple[str, str]) -> str:
    found, _ = parse_all(decode(file.read_bytes()), str(file))
    settings = sorted({each.key: each.value for each in found}.items())
    return f"{pid}-{hashlib.sha256(ascii((installation, settings)).encode()).hexdigest()[:32]}"

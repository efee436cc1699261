"""Keeps the other users of a machine out of stores, logs and files with secrets."""

import logging
import os
import stat
from contextlib import suppress
from pathlib import Path
from typing import Final

log = logging.getLogger(__name__)

# The rights that `close` removes. Kubernetes gives a pod its volume by the group.
OTHERS: Final = stat.S_IRWXO
GROUP_AND_OTHERS: Final = stat.S_IRWXG | stat.S_IRWXO


def close(path: Path, rights: int = OTHERS) -> None:
    """Remove rights from a file or folder, if it exists; a failure is logged."""
    try:
        if (mode := stat.S_IMODE(path.stat().st_mode)) & rights:
            path.chmod(mode & ~rights)
    except FileNotFoundError:
        pass
    except OSError as e:
        whom = "o" if rights == OTHERS else "go"
        log.warning(
            "other users may read %s: %s. Run chmod %s= on it as its owner", path, e.strerror, whom
        )


def close_folder(folder: Path) -> bool:
    """Create a folder, and close it; the caller's next write reports why it cannot be created.

    Returns:
        False for a folder that others need, such as /tmp or /home. It stays as it is.
    """
    with suppress(OSError):
        folder.mkdir(parents=True, exist_ok=True)
        home = Path(os.path.expanduser("~"))  # noqa: PTH111 (Path.home fails without a home)
        if folder.stat().st_mode & stat.S_ISVTX or home.is_relative_to(folder.resolve()):
            return False
        close(folder)
    return True


def is_readable_by_others(file: Path) -> bool:
    """Whether every user can reach and read a file."""
    try:
        found = file.resolve()
        can_reach = all(folder.stat().st_mode & stat.S_IXOTH for folder in found.parents)
        return can_reach and bool(found.stat().st_mode & stat.S_IROTH)
    except OSError:
        return False

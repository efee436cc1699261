"""The folder of the local cluster, and of the stores of the shipped broker groups."""

import os
from pathlib import Path
from typing import Final

# That of RocketMQ's own files, and of ledgermq up to 0.8.0. Many systems empty it at a reboot.
FORMER_FOLDER: Final = Path("/tmp/rmqstore")


def home_folder() -> Path:
    """Return ~/rmqstore."""
    return Path(os.path.expanduser("~/rmqstore"))  # noqa: PTH111 (it raises no error without a home)


def has_own(name: str) -> bool:
    """Return whether the former folder has this entry, and both belong to this user.

    Any user can create files in /tmp, so those of others must neither be used nor stop a start.
    """
    try:
        return all(p.lstat().st_uid == os.geteuid() for p in (FORMER_FOLDER, FORMER_FOLDER / name))
    except OSError:
        return False

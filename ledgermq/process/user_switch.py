"""Lets a process of root continue as another user."""

import ctypes
import os
import pwd
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Final, NamedTuple, Self

# Of linux/prctl.h and linux/capability.h.
_PR_SET_KEEPCAPS: Final = 8
_CAPABILITY_VERSION_3: Final = 0x20080522
_DAC_OVERRIDE, _DAC_READ_SEARCH = 1 << 1, 1 << 2

# A path, and the mode for `os.access`.
Need = tuple[Path, int]


class User(NamedTuple):
    """A user and its groups. `name` is the number if the machine has no account for it."""

    name: str
    uid: int
    gid: int
    groups: list[int]

    @classmethod
    def owner_of(cls, file: os.stat_result) -> Self:
        """Return the owner of a file, with the file's group unless that is root's."""
        try:
            account = pwd.getpwuid(file.st_uid)
        except KeyError:
            return cls(str(file.st_uid), file.st_uid, file.st_gid, [])
        groups = os.getgrouplist(account.pw_name, account.pw_gid)
        return cls(account.pw_name, file.st_uid, file.st_gid or account.pw_gid, groups)

    def first_denied(self, needs: Iterable[Need], *, reads_all: bool) -> Path | None:
        """Return the first existing path that the process could not use after `become`.

        Raises:
            OSError: this process may not change its user.
        """
        needs, gid, groups = list(needs), os.getegid(), os.getgroups()
        os.setgroups(self.groups)
        try:
            os.setegid(self.gid)
            os.seteuid(self.uid)
            if reads_all:
                _enable_reading(drops_others=False)
            denied = [path for path, mode in needs if not os.access(path, mode, effective_ids=True)]
        finally:
            os.seteuid(0)
            os.setegid(gid)
            os.setgroups(groups)
        return next(filter(Path.exists, denied), None)

    def become(self, *, reads_all: bool) -> None:
        """Change the user of this process for good; call it before threads are started.

        Args:
            reads_all: on Linux, keep root's right to read every file. Child processes lack it.

        Raises:
            OSError: this process may not change its user.
        """
        if reads_all:
            _call("prctl", _PR_SET_KEEPCAPS, *map(ctypes.c_ulong, (1, 0, 0, 0)))
        os.setgroups(self.groups)
        os.setgid(self.gid)
        os.setuid(self.uid)
        if reads_all:
            _enable_reading(drops_others=True)


def _enable_reading(*, drops_others: bool) -> None:
    """Make the capability to read every file the only effective one of this thread."""
    header = (ctypes.c_uint32 * 2)(_CAPABILITY_VERSION_3, 0)
    # The effective, permitted and inheritable sets: first their low halves, then the high ones.
    sets = (ctypes.c_uint32 * 6)()
    _call("capget", header, sets)
    # By default, root in a container has only the wider capability, which also allows writing.
    sets[0] = sets[1] & _DAC_READ_SEARCH or sets[1] & _DAC_OVERRIDE
    if drops_others:
        sets[1:] = [sets[0], 0, 0, 0, 0]
    _call("capset", header, sets)


def _call(function: str, *arguments: object) -> None:
    """Call a function that only Linux has; do nothing on other systems."""
    if sys.platform == "linux" and ctypes.CDLL(None, use_errno=True)[function](*arguments):
        raise OSError(number := ctypes.get_errno(), os.strerror(number))

"""Takes a node's locks and sockets away from a forked child, such as a worker of a process pool.

Otherwise the child keeps them when the node is killed: the peers notice no death, and the next
start finds its store and its port in use. O_CLOEXEC does not help, because the child calls no exec.
"""

import os
from contextlib import suppress

# By descriptor: the device and inode that it had. The number may belong to another file by now.
_kept: dict[int, tuple[int, int]] = {}


def keep_from_children(fd: int) -> None:
    """Let forked children lose this descriptor, as long as it names the same file or socket."""
    with suppress(OSError, ValueError):  # it is closed already
        _kept[fd] = _identity(fd)


def forget(fd: int) -> None:
    """Call it when a socket is closed: on some systems, all sockets have the same inode."""
    _kept.pop(fd, None)


def _identity(fd: int) -> tuple[int, int]:
    found = os.fstat(fd)
    return found.st_dev, found.st_ino


def _drop_in_child() -> None:
    """Replace the descriptors: objects of the child still own their numbers, and may close them."""
    if not _kept:
        return
    null = os.open(os.devnull, os.O_RDWR)
    for fd, identity in _kept.items():
        with suppress(OSError):
            if _identity(fd) == identity:
                os.dup2(null, fd, inheritable=False)
    os.close(null)
    _kept.clear()


os.register_at_fork(after_in_child=_drop_in_child)

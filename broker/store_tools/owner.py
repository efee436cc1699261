"""Lets a command that root has started work as the store's user, whose broker needs the files.

The command stays root where that user could not do the work: in a store that root's own broker
uses, as in many containers, and for a copy into a folder that the user cannot write.
"""

import os
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.process.user_switch import Need, User

from .backup import copied_files, nearest_existing

_WRITE: Final = os.R_OK | os.W_OK
# Python imports some modules only when they are used.
_INSTALLATION: Final = [(Path(file), os.R_OK) for file in (os.__file__, __file__)]
# The files of the log, the queues and the indexes.
_NUMBERED: Final = "[0-9]*[0-9]"
# A broker writes these in place. It replaces its other small files, whose owner does not matter.
_STATE_FILES: Final = "lock", "life", "hardstate", "mark", "begin", "damage", "queues"


def become_owner(config: BrokerConfig, warn: Callable[[str], None]) -> None:
    """Switch to the store's user for a command that writes the store.

    The process keeps the right to read, because keys and a restore's source may be root's.
    """
    _switch(config, _needs_of_writing(config), warn, reads_all=True)


def become_owner_to_copy(
    configs: Sequence[BrokerConfig], targets: Iterable[Path], warn: Callable[[str], None]
) -> None:
    """Switch to the user of the first store for a command that only reads these stores.

    The process gives up the right to read, which a link in the store could direct to any file,
    unless only root can read the installation.

    Args:
        targets: the files and folders that the command writes or creates.
    """

    def needs() -> Iterator[Need]:
        yield from ((nearest_existing(path), _WRITE) for path in targets)
        for config in configs:
            others = (config.dledger_dir / name for name in ("identity.json", "lock"))
            read = config.store_path_root_dir, *others, *copied_files(config)
            yield from ((path, os.R_OK) for path in read)

    _switch(configs[0], needs(), warn, reads_all=False)


def _switch(
    config: BrokerConfig, needs: Iterable[Need], warn: Callable[[str], None], *, reads_all: bool
) -> None:
    if os.geteuid() or (user := _owner(config)) is None:
        return
    try:
        reads_all = reads_all or bool(user.first_denied(_INSTALLATION, reads_all=False))
        denied = user.first_denied(needs, reads_all=reads_all)
        problem = f"{user.name} lacks access to {denied}" if denied else ""
    except OSError as e:
        problem = f"it cannot switch to {user.name}: {e.strerror}"
    if problem:
        warn(f"this command stays root, and its new files will be root's, because {problem}")
    else:
        user.become(reads_all=reads_all)


def _owner(config: BrokerConfig) -> User | None:
    """Return the owner of the log files, or without any, of the folders that will get the store."""
    files = sorted(config.log_dir.glob(_NUMBERED), reverse=True)
    for path in files or map(nearest_existing, (config.log_dir, config.store_path_root_dir)):
        with suppress(OSError):  # a running broker has removed it, or the command will report it
            if (found := path.stat()).st_uid:
                return User.owner_of(found)
    return None


def _needs_of_writing(config: BrokerConfig) -> Iterator[Need]:
    """Yield only paths of the broker, so that another file of root in the store changes nothing."""
    root = config.store_path_root_dir
    state = config.dledger_dir if config.in_group else root
    trees = config.log_dir, config.consume_queue_dir, config.index_dir, state / "index"
    for folder in (root, root / "config", state, state / "snapshot", *trees):
        yield nearest_existing(folder), _WRITE
    for tree in trees:
        yield from ((path, _WRITE) for path in tree.rglob(_NUMBERED))
    yield from ((state / name, _WRITE) for name in _STATE_FILES)

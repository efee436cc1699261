"""A series of backups in one folder, of which the last ones are kept."""

import fcntl
import re
import shutil
import stat
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from hashlib import sha256
from pathlib import Path
from typing import Final

from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.standalone import store_id
from ledgermq.dledger.disk import OsDisk
from ledgermq.dledger.errors import CallerError
from ledgermq.dledger.store.identity import stored_id
from ledgermq.dledger.store.segments import translated_errors

from .backup import UNFINISHED, Report

_DATE: Final = r"-\d{4}-\d\d-\d\dT\d{6}Z"
_UNKNOWN: Final = "unknown"


def _series_name(config: BrokerConfig) -> str:
    """Return a name for the broker's present store.

    A copy of a store has the same random id, but may be older. The id of a file tells them apart.
    Release 0.10.0 used only the latter, with 8 digits, so its backups are in no series.
    """
    disk, root = OsDisk(), config.store_path_root_dir
    with translated_errors(root, "read"):
        if config.in_group:
            node, own = config.dleger_self_id, stored_id(config.dledger_dir)
            file_id = disk.file_id(config.dledger_dir / "mark")
        else:
            node, own = str(config.broker_id), store_id.read(root, disk)
            file_id = disk.file_id(config.checkpoint_path)
    store = sha256(f"{own} {file_id}".encode()).hexdigest()[:16] if own else _UNKNOWN
    return f"{config.broker_name}-{node}-{store}"


def lock_file(config: BrokerConfig, folder: Path) -> Path:
    """Return the file that a running backup of this store's series has locked."""
    return folder / f".{_series_name(config)}.lock"


@contextmanager
def next_backup(config: BrokerConfig, folder: Path, keep: int, report: Report) -> Iterator[Path]:
    """Yield the path of a new backup. If the block succeeds, only the last `keep` ones stay.

    Each store has its own series. So clusters can share the folder, and the backups of a lost store
    outlast those of its empty successor. Links and write-protected folders are in no series.
    Backups of a store without an id all stay.

    Raises:
        CallerError: another backup of this broker is being written there.
        StorageError: the folder cannot be written.
    """
    name = _series_name(config)

    def series(suffix: str = "") -> list[Path]:
        pattern = re.compile(re.escape(name) + _DATE + re.escape(suffix))
        named = (path for path in folder.iterdir() if pattern.fullmatch(path.name))
        return sorted(p for p in named if not p.is_symlink() and p.stat().st_mode & stat.S_IWUSR)

    with translated_errors(folder, "write"):
        folder.mkdir(parents=True, exist_ok=True)
        lock = lock_file(config, folder).open("a")
    with lock:
        with translated_errors(folder, "write"):
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError as e:
                raise CallerError(f"a backup of {name} into {folder} is running. Wait") from e
            for path in series(UNFINISHED):  # of a command that was killed
                shutil.rmtree(path, ignore_errors=True)
        new = folder / f"{name}-{datetime.now(UTC):%Y-%m-%dT%H%M%S}Z"
        yield new
        if name.endswith(_UNKNOWN):
            report(
                "warning: no backup is removed, because the store has no id yet. It gets one at the"
                f" broker's next start. Delete the backups {name}-* yourself"
            )
            return
        with translated_errors(folder, "write"):
            # The new one stays even if the clock has gone back.
            older = [path for path in series() if path != new]
            for path in older[: max(len(older) + 1 - keep, 0)]:
                report(f"removing {path}")
                shutil.rmtree(path.rename(f"{path}{UNFINISHED}"))  # half of it is no backup

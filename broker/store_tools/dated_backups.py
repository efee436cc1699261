"""A series of backups in one folder, of which the last ones are kept."""

import fcntl
import re
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.dledger.errors import CallerError
from ledgermq.dledger.store.segments import translated_errors

from .backup import UNFINISHED, Report

_DATE: Final = r"-\d{4}-\d\d-\d\dT\d{6}Z"


@contextmanager
def next_backup(config: BrokerConfig, folder: Path, keep: int, report: Report) -> Iterator[Path]:
    """Yield the path of a new backup. If the block succeeds, only the last `keep` ones stay.

    The names begin with the broker's, so several brokers can share the folder.

    Raises:
        CallerError: another backup of this broker is being written there.
        StorageError: the folder cannot be written.
    """
    name = f"{config.broker_name}-{config.dleger_self_id if config.in_group else config.broker_id}"

    def series(suffix: str = "") -> list[Path]:
        pattern = re.compile(re.escape(name) + _DATE + re.escape(suffix))
        return sorted(path for path in folder.iterdir() if pattern.fullmatch(path.name))

    with translated_errors(folder, "write"):
        folder.mkdir(parents=True, exist_ok=True)
        lock = (folder / f".{name}.lock").open("a")
    with lock:
        with translated_errors(folder, "write"):
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError as e:
                raise CallerError(f"a backup of {name} into {folder} is running. Wait") from e
            for path in series(UNFINISHED):  # of a command that was killed
                shutil.rmtree(path)
        new = folder / f"{name}-{datetime.now(UTC):%Y-%m-%dT%H%M%S}Z"
        yield new
        with translated_errors(folder, "write"):
            # The new one stays even if the clock has gone back.
            older = [path for path in series() if path != new]
            for path in older[: max(len(older) + 1 - keep, 0)]:
                report(f"removing {path}")
                shutil.rmtree(path.rename(f"{path}{UNFINISHED}"))  # half of it is no backup

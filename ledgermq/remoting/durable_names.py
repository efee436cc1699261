"""Replaces a file atomically: after a power loss it has the new content or the old one."""

from pathlib import Path

from .flush import flush_folder


def replace_durably(fresh: Path, path: Path) -> None:
    """Rename `fresh`, whose content is flushed to disk, to `path`, and fsync the folder.

    Raises:
        OSError: the file may have either content after a loss of power.
    """
    fresh.replace(path)
    flush_folder(path.parent)

"""Gives a synced file its name, so that a loss of power leaves the new file or the old one."""

from pathlib import Path

from .flush import flush_folder


def replace_durably(fresh: Path, path: Path) -> None:
    """Rename `fresh`, whose content is synced, to `path`, and sync the folder.

    Raises:
        OSError: the file may have either content after a loss of power.
    """
    fresh.replace(path)
    flush_folder(path.parent)

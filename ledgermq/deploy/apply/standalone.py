"""A standalone Python in the folder of `--package`, for machines that lack one."""

import hashlib
import io
import tarfile
from functools import cached_property
from pathlib import Path

from ledgermq.tooling.errors import BadInputError

from .installer import PYTHONS


class Standalone:
    """An archive of python-build-standalone, or the folder into which uv has unpacked one.

    Attributes:
        name: that of its folder in /opt; it changes with the content.
    """

    def __init__(self, path: Path) -> None:
        self.path, digest = path, hashlib.sha256()
        for each in sorted(path.rglob("*")) if path.is_dir() else [path]:
            if _is_sent(inside := each.relative_to(path)) and each.is_file():
                digest.update(bytes(inside) + _read(each))
        self.name = f"{PYTHONS}{digest.hexdigest()[:12]}"

    @cached_property
    def archive(self) -> bytes:
        """A gzipped tar file with one folder, which has bin/python3."""
        if not self.path.is_dir():
            return _read(self.path)
        packed = io.BytesIO()
        with tarfile.open(fileobj=packed, mode="w:gz", compresslevel=1) as archive:
            archive.add(self.path, "python", filter=lambda m: m if _is_sent(Path(m.name)) else None)
        return packed.getvalue()


def standalone_in(folder: Path) -> Standalone | None:
    """Return the Python of a folder; raises BadInputError if it has several, or an unusable one."""
    # uv adds a link that is named after the minor version.
    found = sorted({path.resolve() for path in folder.glob("cpython-*")})
    if len(found) > 1:
        raise BadInputError(f"{folder} has {found[0].name} and {found[1].name}. Keep one Python.")
    for path in found:
        if not ((path / "bin/python3").is_file() or path.name.endswith(".tar.gz")):
            raise BadInputError(
                f"{path} is no standalone Python. Use an archive of python-build-standalone whose"
                f" name has install_only, or run: uv python install --install-dir {folder} 3.14"
            )
    return Standalone(found[0]) if found else None


def _is_sent(path: Path) -> bool:
    """A Python writes these caches when it runs."""
    return "__pycache__" not in path.parts


def _read(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except OSError as e:
        raise BadInputError(f"Cannot read {path}: {e.strerror}.") from e

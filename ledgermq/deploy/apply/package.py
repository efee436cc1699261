"""The operator's own release, as the machines get it."""

import io
import os
import re
import tarfile
from collections.abc import Collection, Iterator
from functools import cached_property
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final
from zipfile import BadZipFile, ZipFile

import ledgermq
from ledgermq import __version__
from ledgermq.deploy.service import shipped_folder
from ledgermq.tooling.errors import BadInputError

from .installer import build_of, extras_in
from .standalone import standalone_in

_PACKAGE: Final = Path(ledgermq.__file__).parent
# A wheel has the files for its own build in the package, and a checkout has them at its top.
_SOURCE: Final = _PACKAGE / "source" if (_PACKAGE / "source").is_dir() else _PACKAGE.parent
_BUILD_FILES: Final = ("pyproject.toml", "hatch_build.py", "CHANGELOG.md", "LICENSE", "NOTICE")
_SERVER_EXTRAS: Final = {"dashboard", "lz4", "s3"}
_AT_THE_TOP: Final = {"broker", "client", "conf", "dledger", "examples", "namesrv"}


def order_of(version: str) -> tuple[int, ...]:
    """Return what sorts versions."""
    return tuple(map(int, re.findall(r"\d+", version)[:3]))


def upgrade_steps(version: str) -> str:
    """Return the changelog's numbered steps for the releases after this one, with their titles."""
    newer = (_SOURCE / "CHANGELOG.md").read_text().partition(f"\n## {version} ")[0]
    sections = "".join(re.findall(r"(?ms)^### Upgrade from .*?(?=^###? |\Z)", newer))
    return "\n".join(re.findall(r"(?m)^### .*|^\d+\. .*(?:\n+ +\S.*)*", sections))


def _build_in(wheel: Path) -> str:
    try:
        with ZipFile(wheel) as archive, TemporaryDirectory() as folder:
            archive.extractall(folder)
            return build_of(Path(folder, "ledgermq"))
    except (OSError, BadZipFile) as e:
        raise BadInputError(f"Cannot unpack {wheel}: {e}. Copy or build it again.") from e


class Package:
    """The source of this release, or else a wheel, an sdist or a folder of wheels of it."""

    def __init__(self, given: Path | None) -> None:
        self.given, self.build = given, build_of(_PACKAGE)
        self.python = standalone_in(given) if given and given.is_dir() else None
        # A machine that has this release installs nothing, so it would not notice other code.
        if given and given.name != f"ledgermq-{__version__}.tar.gz":
            paths = given.glob("*.whl") if given.is_dir() else [given]
            wheels = [path for path in paths if path.match(f"ledgermq-{__version__}-*.whl")]
            if set(map(_build_in, wheels)) != {self.build}:
                raise BadInputError(
                    f"{given} has {'other code than' if wheels else 'no wheel of'} this ledgermq"
                    f" {__version__}. Build one on a machine like the servers, in this release's"
                    " source: pip wheel -w FOLDER '.[dashboard,s3]'"
                )

    def may_be_compiled(self, can_compile: bool) -> bool:
        """Whether it may give C extensions on a machine that has a compiler, or has none."""
        if not self.given:
            return can_compile
        paths = self.given.glob("ledgermq-*.whl") if self.given.is_dir() else [self.given]
        return any(can_compile if p.suffix != ".whl" else "-none-any" not in p.name for p in paths)

    def pip_arguments(self, extras: Collection[str]) -> list[str]:
        """Return what follows `pip install`, in the folder of the unpacked `archive`."""
        named = ",".join(sorted({*extras, *self._offered_extras()}))
        named = named and f"[{named}]"
        if self.given and self.given.is_dir():
            return ["--no-index", "--find-links", "files", f"ledgermq{named}=={__version__}"]
        return [f"./files/{self.given.name}{named}" if self.given else f"./files{named}"]

    def _offered_extras(self) -> set[str]:
        """Return the servers' extras whose wheels a given folder has."""
        if not (self.given and self.given.is_dir()):
            return set()
        names = {
            path.name.split("-")[0].lower().replace("_", "-") for path in self.given.glob("*.whl")
        }
        with ZipFile(next(self.given.glob(f"ledgermq-{__version__}-*.whl"))) as wheel:
            metadata = wheel.read(f"ledgermq-{__version__}.dist-info/METADATA").decode()
        return _SERVER_EXTRAS.intersection(extras_in(metadata, names))

    @cached_property
    def archive(self) -> bytes:
        """A tar file with the folder `files`."""
        packed = io.BytesIO()
        try:
            with tarfile.open(
                fileobj=packed, mode="w:gz", compresslevel=1, dereference=True
            ) as archive:
                for name, path in self._files():
                    archive.add(path, f"files/{name}")
        except OSError as e:
            raise BadInputError(f"Cannot read {e.filename}: {e.strerror}.") from e
        return packed.getvalue()

    def _files(self) -> Iterator[tuple[str, Path]]:
        if self.given:
            paths = self.given.glob("*.whl") if self.given.is_dir() else [self.given]
            yield from ((path.name, path) for path in paths)
            return
        yield from ((name, _SOURCE / name) for name in _BUILD_FILES)
        units = (path for path in shipped_folder().iterdir() if path.is_file())
        yield from ((f"deploy/{path.name}", path) for path in units)
        for folder, _, names in os.walk(_PACKAGE, followlinks=True):
            for path in (Path(folder, name) for name in names):
                top = (inside := path.relative_to(_PACKAGE)).parts[0]
                if top not in {"source", "units"} and path.suffix not in {".pyc", ".so", ".c"}:
                    yield str(inside if top in _AT_THE_TOP else "ledgermq" / inside), path

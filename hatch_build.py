"""Builds ledgermq/compiled/ into the wheel, or a pure Python wheel where it cannot.

pip install .                              for this machine, with the twins
HATCH_BUILD_NO_HOOKS=true pip install .    pure Python
python hatch_build.py                      the twins beside their sources, for tests; needs cython
"""

import hashlib
import os
import platform
import shutil
import subprocess
import sys
import tempfile
import textwrap
from contextlib import suppress
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

ROOT = Path(__file__).resolve().parent
_CACHE = ROOT / "build" / "compiled"
# The modules whose loops run for each byte of a request. The others mostly call Python's API, and
# get -Og, which compiles in two thirds of the time of -O1. See docs/adr/0005.
_LEVELS = {
    "_checksum": "-O2", "_mac": "-O2", "_send_header": "-O2", "_fast_check": "-O1",
    "_grpc_calls": "-O1", "_grpc_requests": "-O1", "_grpc_responses": "-O1", "_hpack": "-O1",
    "_messages": "-O1", "_record": "-O1",
}  # fmt: skip
_FLAGS = "-g0", "-fno-plt"
# Stands in for Python's header. Cython releases every variable on every error path, and these
# thousands of inlined copies would take a seventh of the compiler's time.
_HEADER = """
#ifndef LEDGERMQ_PYTHON_H
#define LEDGERMQ_PYTHON_H
#include_next <Python.h>

static __attribute__((noinline, unused)) void ledgermq_decref(PyObject *o) { Py_DECREF(o); }
static __attribute__((noinline, unused)) void ledgermq_xdecref(PyObject *o) { Py_XDECREF(o); }
#undef Py_DECREF
#undef Py_XDECREF
#define Py_DECREF(o) ledgermq_decref((PyObject *) (o))
#define Py_XDECREF(o) ledgermq_xdecref((PyObject *) (o))
#endif
"""


class CompileError(Exception):
    """The twins could not be compiled; the text says why and how to change that."""

    def __init__(self, cause: BaseException) -> None:
        reason = textwrap.shorten(str(cause), 100)
        super().__init__(
            f"The faster C extensions could not be built ({reason}). They need a C compiler"
            " and the headers of Python and zlib; Debian, Ubuntu:"
            " apt-get install gcc python3-dev zlib1g-dev"
        )


def build(into: Path) -> list[Path]:
    """Compile every module of compiled/, unless build/ has the result; return the files in `into`.

    Raises:
        CompileError: no compiler, no headers, or the compilation failed.
    """
    sources = sorted((ROOT / "ledgermq" / "compiled").glob("*.p[xy][dx]"))
    cached = _CACHE / _checksum(sources)
    if cached.is_dir():
        return [Path(shutil.copy(path, into)) for path in sorted(cached.iterdir())]
    made = _build(sources, into)
    with suppress(OSError):  # the checkout may be read-only
        shutil.rmtree(_CACHE, ignore_errors=True)
        _CACHE.mkdir(parents=True)
        part = Path(tempfile.mkdtemp(dir=_CACHE))
        for path in made:
            shutil.copy(path, part)
        part.rename(cached)
    return made


def _checksum(sources: list[Path]) -> str:
    """Identify everything that the compiled modules depend on."""
    machine = sys.version, sys.abiflags, platform.platform()
    options = [os.environ.get(name) for name in ("CC", "CFLAGS", "LDFLAGS")]
    files = [(path.name, path.read_bytes()) for path in (*sources, Path(__file__))]
    return hashlib.sha256(repr((machine, options, files)).encode()).hexdigest()[:16]


def _build(sources: list[Path], into: Path) -> list[Path]:
    with tempfile.TemporaryDirectory() as temporary:
        # In a copy, so that the C files stay out of the source tree.
        package = Path(temporary) / "ledgermq" / "compiled"
        package.mkdir(parents=True)
        (package.parent / "__init__.py").touch()
        (package / "__init__.py").touch()
        for source in sources:
            shutil.copy(source, package)
        # A failure of any kind, in Cython, setuptools or the compiler, leaves the pure functions.
        try:
            _compile(package, Path(temporary))
        except (Exception, SystemExit) as e:
            raise CompileError(e) from e
        found = sorted((Path(temporary) / "made").rglob("ledgermq/compiled/*.*"))
        return [Path(shutil.copy(path, into)) for path in found]


def _compile(package: Path, temporary: Path) -> None:
    # Imported here: without them an installation still succeeds.
    from Cython.Build import cythonize  # noqa: PLC0415
    from setuptools import Extension  # noqa: PLC0415
    from setuptools.command.build_ext import build_ext  # noqa: PLC0415
    from setuptools.dist import Distribution  # noqa: PLC0415

    class BuildWithHeaders(build_ext):
        def build_extensions(self) -> None:
            includes = [f"-I{folder}" for folder in self.include_dirs]
            for level in {*map(_level, sources)}:
                options = [*self.compiler.compiler_so, *includes, *_FLAGS, level]
                _write_header(temporary / f"include{level}", options)
            super().build_extensions()

    # The largest first, so that no core waits for it at the end.
    sources = sorted(package.glob("*.pyx"), key=lambda path: -path.stat().st_size)
    modules = [
        Extension(
            f"ledgermq.compiled.{p.stem}",
            [str(p)],
            include_dirs=[f"{temporary}/include{_level(p)}"],
            libraries=["z"],
            extra_compile_args=[*_FLAGS, _level(p)],
        )
        for p in sources
    ]
    made = cythonize(
        modules,
        include_path=[str(temporary)],
        quiet=True,
        nthreads=os.cpu_count() or 1,
        # Omit the support for introspection and pickling, which slows down the compiler.
        compiler_directives={"binding": False, "auto_pickle": False},
    )
    command = BuildWithHeaders(Distribution({"ext_modules": made}))
    command.build_lib, command.build_temp = f"{temporary}/made", f"{temporary}/objects"
    command.parallel = True
    command.ensure_finalized()
    command.run()


def _level(source: Path) -> str:
    """Return the optimisation level of a module; a level in CFLAGS takes precedence."""
    levels = [flag for flag in os.environ.get("CFLAGS", "").split() if flag.startswith("-O")]
    return levels[-1] if levels else _LEVELS.get(source.stem, "-Og")


def _write_header(folder: Path, compiler: list[str]) -> None:
    """Write `_HEADER`, and precompile it with the command that will compile its modules."""
    folder.mkdir()
    (header := folder / "Python.h").write_text(_HEADER)
    # Each level needs its own, because GCC takes its default options from this file.
    # Only GCC uses the result. Without it, a compiler reads the header itself.
    command = *compiler, "-DPY_SSIZE_T_CLEAN=", "-x", "c-header", header, "-o", f"{header}.gch"
    subprocess.run(command, check=False, capture_output=True)


class CustomBuildHook(BuildHookInterface[Any]):
    """Called by hatchling for every wheel."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Add the compiled modules to the wheel, if they can be built."""
        self._folder = tempfile.mkdtemp()
        if version == "editable":
            if not (ROOT / "ledgermq" / "client").is_dir():
                raise FileNotFoundError(
                    f"An editable install needs the symbolic links in {ROOT / 'ledgermq'}, and this"
                    " copy lacks them. Use git clone, or install without -e."
                )
            return  # imports the sources, where `python hatch_build.py` puts them
        try:
            made = build(Path(self._folder))
        except CompileError as e:
            self.app.display_warning(f"{e}. Going on in pure Python.")
            return
        build_data["pure_python"], build_data["infer_tag"] = False, True
        for path in made:
            build_data["force_include"][str(path)] = f"ledgermq/compiled/{path.name}"

    def finalize(self, _version: str, _build_data: dict[str, Any], _artifact_path: str) -> None:
        """Remove the temporary files once the wheel is made."""
        shutil.rmtree(self._folder, ignore_errors=True)


if __name__ == "__main__":
    try:
        for compiled in build(ROOT / "ledgermq" / "compiled"):
            sys.stdout.write(f"{compiled}\n")
    except CompileError as error:
        sys.exit(str(error))

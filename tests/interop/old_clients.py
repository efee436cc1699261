"""The official clients for Go and C++, which run the steps of the Java one.

The C++ client comes as the Python package `rocketmq`, which brings its library along; pip fetches
it into the cache of `jvm.py`.
"""

import subprocess
import sys
from pathlib import Path

from tests.interop import jvm
from tests.interop.java_client import DrivenClient
from tests.support import go

FOLDER = Path(__file__).parent
# Version -> the file in go/ that asks for it.
GO_VERSIONS = {"2.1.0": "v2.1.0.mod", "2.1.2": "go.mod"}
CPP_VERSIONS = ("0.4.4",)


class ClientMissingError(Exception):
    """The client is not available here; the text has the reason."""


class GoClient(DrivenClient):
    """The official client for Go.

    Raises:
        GoMissingError: no Go, or it could not fetch the client.
    """

    def __init__(self, version: str, name_server: str, home: Path) -> None:
        super().__init__(version, name_server, home)
        self._program = go.build(FOLDER / "go", f"client-{version}", GO_VERSIONS[version])

    def _argv(self, steps: tuple[str, ...]) -> list[str]:
        return [str(self._program), self.name_server, *steps]

    def _variables(self) -> dict[str, str]:
        # It writes the offsets of broadcast consumers below HOME.
        return super()._variables() | {"HOME": str(self.home)}


class CppClient(DrivenClient):
    """The official client for C++, by the version of the Python package.

    Raises:
        ClientMissingError: pip could not fetch it.
    """

    def __init__(self, version: str, name_server: str, home: Path) -> None:
        super().__init__(version, name_server, home)
        self._package = python_package(f"rocketmq=={version}")

    def _argv(self, steps: tuple[str, ...]) -> list[str]:
        return [sys.executable, str(FOLDER / "cpp_driver.py"), self.name_server, *steps]

    def _variables(self) -> dict[str, str]:
        # It writes its logs below HOME.
        own = {"PYTHONPATH": str(self._package), "HOME": str(self.home)}
        return super()._variables() | own


def python_package(requirement: str, *, with_dependencies: bool = False) -> Path:
    """Folder with a Python package, fetched when not there yet.

    Raises:
        ClientMissingError: pip could not fetch it.
    """
    folder = jvm.cache_folder() / f"{requirement}-{sys.implementation.cache_tag}"
    with jvm.locked(folder):
        if not folder.exists():
            part = folder.with_name(f"{folder.name}.part")
            argv = [sys.executable, "-m", "pip", "install", "-q", "--upgrade"]
            argv += [] if with_dependencies else ["--no-deps"]
            done = subprocess.run(
                [*argv, "--target", str(part), requirement],
                check=False,
                capture_output=True,
                text=True,
                timeout=jvm.FETCH_TIMEOUT_S,
            )
            if done.returncode:
                raise ClientMissingError(
                    f"pip could not fetch {requirement}:\n{done.stderr[-2000:]}"
                )
            part.rename(folder)
    return folder

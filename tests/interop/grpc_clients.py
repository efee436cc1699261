"""RocketMQ 5's official gRPC clients for Python, Node.js, Java and Go; all take the same steps.

A step is a line `NAME,as=LABEL,topic=T,key=value,…`:

- `send`: `bodies` with spaces between, as messages of a `kind`: normal, fifo (in `groups` groups,
  by turns), delay (3 s), recall (a delayed one, recalled at once), commit, rollback, or open, which
  the client commits when it is asked. Each message has its body as tag and key, and its number;
  `pause` is the time between them, in seconds. Python has the kind priority too: body `a:p3` has 3.
  A transaction with the body `slow` takes 6 s, and its check rolls it back meanwhile.
  Java has the kind flood too, with 128 sends in flight.
- `consume`: a push consumer of a `group`, with a `tag` or an `sql` filter, whose listener takes
  `pause` seconds. With `name`, a lite push consumer of that name; the kind lite sends to n0, n1 …
- `receive`: a simple consumer of a `group`; Python's asks for `batch` messages at a time.
  Except in Node.js, `invisible` replaces the invisible time of 20 s.
- Python only: `stream` sends FIFO messages in `groups` groups, with the event `acked` for each;
  `suspend` blocks the listeners of push consumers until `resume`.

Consumers go on until the process ends. They refuse messages by their bodies: `refused` the first
time, `dead` always. A simple consumer makes `refused` visible again after 1 s, and hides `hidden`
for 2 s before it acknowledges it.

Events beyond `end` and `failed`: `received`; `handled`, when the listener returns; `error`, for a
call that failed and is tried again.
"""

import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from ledgermq.remoting.acl.credentials import Credentials
from tests.interop import jvm
from tests.interop.java_client import Session
from tests.interop.old_clients import ClientMissingError, python_package
from tests.support import go

PYTHON = "rocketmq-python-client==5.1.2"
NODE = "rocketmq-client-nodejs@1.0.8"
JAVA_VERSION = "5.2.0"

FOLDER = Path(__file__).parent
Program = tuple[list[str], dict[str, str]]


@contextmanager
def grpc_client(
    language: str,
    endpoint: str,
    home: Path,
    *,
    tls: bool | None = None,
    keys: Credentials | None = None,
    variables: Mapping[str, str] | None = None,
) -> Iterator[Session]:
    """A client that takes steps while the block runs.

    Args:
        language: one of `LANGUAGES`.
        endpoint: host and port of the proxy.
        home: a folder for its logs.
        tls: whether it uses TLS; by default as the client does it by itself.
        keys: of its account.
        variables: of its environment.

    Raises:
        ClientMissingError, JavaMissingError: the client could not be fetched.
    """
    argv, environment = LANGUAGES[language](home)
    if language == "node" and tls:  # Node.js refuses an IP address as the server's name
        endpoint = endpoint.replace("127.0.0.1", "localhost")
    argv += [endpoint, *(["tls"] if (language in ("java", "go") if tls is None else tls) else [])]
    if keys is not None:
        environment |= {
            "LEDGERMQ_ACCESS_KEY": keys.access_key,
            "LEDGERMQ_SECRET_KEY": keys.secret_key,
        }
    with running(argv, environment | dict(variables or {}), home) as session:
        yield session


@contextmanager
def running(argv: list[str], environment: dict[str, str], home: Path) -> Iterator[Session]:
    """A program that takes steps, and is killed after the block."""
    home.mkdir(exist_ok=True)
    process = subprocess.Popen(
        argv,
        # They write their logs below HOME.
        env=jvm.environment() | {"HOME": str(home)} | environment,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    with process:
        try:
            yield Session(process)
        finally:
            process.kill()


def _python(_home: Path) -> Program:
    package = python_package(PYTHON, with_dependencies=True)
    argv = [sys.executable, "-P", str(FOLDER / "grpc_driver.py")]
    return argv, {"PYTHONPATH": str(package)}


def _node(_home: Path) -> Program:
    modules = node_package(NODE) / "node_modules"
    return ["node", str(FOLDER / "grpc_driver.js")], {"NODE_PATH": str(modules)}


def _java(home: Path) -> Program:
    client = "rocketmq-client-java"
    classes = jvm.driver_classes(JAVA_VERSION, client)
    argv = ["java", *jvm.QUICK_FLAGS, *jvm.isolation(home)]
    argv += ["-cp", f"{classes}:{jvm.class_path(JAVA_VERSION, client)}", "interop.GrpcDriver"]
    return argv, {}


def _go(home: Path) -> Program:
    try:
        program = go.build(FOLDER / "go_grpc", "grpc-driver")
    except go.GoMissingError as e:
        raise ClientMissingError(str(e)) from e
    return [str(program)], {"rocketmq.client.logRoot": str(home)}


LANGUAGES: dict[str, Callable[[Path], Program]] = {
    "python": _python,
    "node": _node,
    "java": _java,
    "go": _go,
}


def node_package(requirement: str) -> Path:
    """Folder with a package of npm and what it needs, fetched when not there yet.

    Raises:
        ClientMissingError: there is no Node.js, or npm could not fetch it.
    """
    if missing := [tool for tool in ("node", "npm") if shutil.which(tool) is None]:
        raise ClientMissingError(
            f"not on the PATH: {', '.join(missing)}; install Node.js, for example:"
            " apt install nodejs npm"
        )
    folder = jvm.cache_folder() / requirement
    with jvm.locked(folder):
        if not folder.exists():
            part = folder.with_name(f"{folder.name}.part")
            done = subprocess.run(
                ["npm", "install", "--ignore-scripts", "--prefix", str(part), requirement],
                check=False,
                capture_output=True,
                text=True,
                timeout=jvm.FETCH_TIMEOUT_S,
            )
            if done.returncode:
                raise ClientMissingError(
                    f"npm could not fetch {requirement}:\n{done.stderr[-2000:]}"
                )
            part.rename(folder)
    return folder

"""The official gRPC clients, as workers that run many consumers in one process.

A worker reads lines `STEP LABEL CONSUMER ARGUMENT…`, and reports `end` or `failed` for each label:

- `push`, `lite`, `simple`, and in Java `litesimple`: `TOPIC PREFETCH`. The consumer group has the
  name of the topic.
- `subscribe`, `unsubscribe`: `NAME…`
- `close`

A body is `KEY NUMBER MS FAILURES`. Its handler reports `begin`, sleeps, and reports `abort` for the
first FAILURES deliveries to its consumer, else `done`.
"""

import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

from tests.interop import jvm
from tests.interop.grpc_clients import Program, node_package
from tests.interop.old_clients import python_package
from tests.support import go

FOLDER = Path(__file__).parent


class Library(NamedTuple):
    """A column of the table."""

    language: str
    version: str
    has_lite: bool = True

    def __str__(self) -> str:
        return f"{self.language} {self.version}"

    def program(self, home: Path) -> Program:
        """Fetch the library, and build its worker."""
        match self.language:
            case "Java":
                return self._java(home)
            case "Go":
                mod, tags = ("go.mod", "lite") if self.has_lite else (f"v{self.version}.mod", "")
                built = go.build(FOLDER / "go", "grpc-worker", mod, tags)
                return [str(built)], {"rocketmq.client.logRoot": str(home)}
            case "Python":
                requirement = f"rocketmq-python-client=={self.version}"
                path = python_package(requirement, with_dependencies=True)
                return [sys.executable, "-P", str(FOLDER / "worker.py")], {"PYTHONPATH": str(path)}
            case _:
                modules = node_package(f"rocketmq-client-nodejs@{self.version}") / "node_modules"
                return ["node", str(FOLDER / "worker.js")], {"NODE_PATH": str(modules)}

    def _java(self, home: Path) -> Program:
        jvm.require_tools()
        jars, sources = jvm.class_path(self.version, "rocketmq-client-java"), FOLDER / "java"
        main = "LiteWorker" if self.has_lite else "Worker"
        options = "-proc:none", "-cp", jars, "-sourcepath", sources, "-d", home
        subprocess.run(["javac", *options, sources / f"{main}.java"], check=True, timeout=120)
        flags = *jvm.QUICK_FLAGS, "-Xmx400m", *jvm.isolation(home)
        return ["java", *flags, "-cp", f"{home}:{jars}", main], {}


# Of each language, the oldest common release with a push consumer, and the newest.
LIBRARIES = [
    Library("Java", "5.0.7", has_lite=False),
    Library("Java", "5.2.2"),
    Library("Go", "5.1.3", has_lite=False),
    Library("Go", "5.1.4"),
    Library("Python", "5.1.1"),
    Library("Python", "5.1.2"),
    Library("Node.js", "1.0.8"),
]

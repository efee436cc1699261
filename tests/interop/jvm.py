"""Published RocketMQ jars and the JVM that runs them.

Jars are fetched by Maven with whatever settings the machine has, into a cache outside the
repository: `$LEDGERMQ_CACHE` or `~/.cache/ledgermq`, folder `interop/<version>/<artifact>`.
"""

import fcntl
import hashlib
import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

JAVA = Path(__file__).parent / "java"
# Client -> the name of its driver's classes in the cache, and the folder of their sources.
DRIVERS = {"rocketmq-client": ("driver", "src"), "rocketmq-client-java": ("grpc", "grpc")}
FETCH_TIMEOUT_S = 600
# JDK 9 and newer do not export these packages, but Java's broker and its old netty use them.
MODULE_FLAGS = [
    "--sun-misc-unsafe-memory-access=allow",  # else netty's calls print warnings into the output
    *(
        f"--add-opens=java.base/{package}=ALL-UNNAMED"
        for package in ("java.nio", "sun.nio.ch", "jdk.internal.ref", "java.lang", "java.util")
    ),
    *(
        f"--add-exports=java.base/{package}=ALL-UNNAMED"
        for package in ("sun.nio.ch", "jdk.internal.ref", "sun.nio.cs")
    ),
]
# Small and quick to start: a test run starts a dozen of them on two cores.
QUICK_FLAGS = [
    *("-Xmx128m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xshare:auto"),
    *MODULE_FLAGS,
]


class JavaMissingError(Exception):
    """JDK, Maven or the jars are missing; the text names the cause and the next step."""


def cache_folder() -> Path:
    """The folder that keeps jars and compiled classes between runs."""
    root = os.environ.get("LEDGERMQ_CACHE")
    return (Path(root) if root else Path.home() / ".cache" / "ledgermq") / "interop"


def require_tools() -> None:
    """Check for java, javac and mvn.

    Raises:
        JavaMissingError: one of them is not on the PATH.
    """
    missing = [tool for tool in ("java", "javac", "mvn") if shutil.which(tool) is None]
    if missing:
        raise JavaMissingError(
            f"not on the PATH: {', '.join(missing)}; install JDK 25 and Maven 3.10"
        )


def jars(artifact: str, version: str, group: str = "org.apache.rocketmq") -> Path:
    """Return the folder with the jars of an artifact and its dependencies; fetch them if missing.

    Raises:
        JavaMissingError: Maven could not fetch them.
    """
    folder = cache_folder() / version / artifact
    with locked(folder):
        if not folder.exists():
            part = _fresh(folder)
            # Maven's own repository is not safe for two processes either.
            with locked(cache_folder() / "maven"):
                _maven(group, artifact, version, part)
            part.rename(folder)
    return folder


def class_path(version: str, *artifacts: str) -> str:
    """Class path of the given artifacts, in that order."""
    return os.pathsep.join(f"{jars(a, version)}/*" for a in artifacts)


def driver_classes(version: str, client: str = "rocketmq-client") -> Path:
    """Folder with our driver, compiled against that version of a client."""
    name, sources = DRIVERS[client]
    texts = [p.read_bytes() for p in sorted(JAVA.rglob("*.java"))]
    digest = hashlib.sha256(b"".join(texts)).hexdigest()[:16]
    folder = cache_folder() / version / f"{name}-{digest}"
    libraries = class_path(version, client)
    with locked(folder):
        if not folder.exists():
            part = _fresh(folder)
            flags = ["-nowarn", "-encoding", "UTF-8", "--release", "8", "-Xlint:-options"]
            argv = ["javac", *flags, "-cp", libraries, "-sourcepath", str(JAVA / "src")]
            argv += ["-d", str(part), *map(str, (JAVA / sources).rglob("*.java"))]
            subprocess.run(argv, check=True, capture_output=True, text=True)
            part.rename(folder)
    return folder


def isolation(home: Path) -> list[str]:
    """System properties that keep a JVM's logs and local files inside `home`."""
    return [f"-Duser.home={home}", f"-Drocketmq.client.logRoot={home / 'logs'}"]


def environment() -> dict[str, str]:
    """The environment without variables that would change a RocketMQ process."""
    drop = ("NAMESRV_ADDR", "ROCKETMQ_", "JAVA_TOOL_OPTIONS", "_JAVA_OPTIONS")
    return {k: v for k, v in os.environ.items() if not k.startswith(drop)}


def _maven(group: str, artifact: str, version: str, folder: Path) -> None:
    argv = ["mvn", "-B", "-q", "-ntp", "-f", str(JAVA / "pom.xml")]
    argv += [f"-Dgroup={group}", f"-Dartifact={artifact}", f"-Drelease={version}"]
    argv += [f"-DoutputDirectory={folder}", "dependency:copy-dependencies"]
    done = subprocess.run(
        argv, check=False, capture_output=True, text=True, timeout=FETCH_TIMEOUT_S
    )
    if done.returncode:
        raise JavaMissingError(
            f"Maven could not fetch {artifact} {version}; check its settings and the network:\n"
            f"{done.stdout[-2000:]}{done.stderr[-2000:]}"
        )


def _fresh(folder: Path) -> Path:
    part = folder.with_name(f"{folder.name}.part")
    shutil.rmtree(part, ignore_errors=True)
    part.mkdir(parents=True)
    return part


@contextmanager
def locked(folder: Path) -> Iterator[None]:
    """Prevent two concurrent runs from writing into the same folder."""
    folder.parent.mkdir(parents=True, exist_ok=True)
    with folder.with_name(f"{folder.name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield

"""Load by the official Java client (4.9.5): compiles bench/java and runs it.

    python -m bench.java_load send --name-server 127.0.0.1:9876 --topic T --threads 64 --seconds 10

takes the options of bench/java/src/Load.java; the process becomes the JVM, which prints the JSON.
"""

import hashlib
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.interop import jvm

from . import programs

VERSION = "4.9.5"
SOURCE = Path(__file__).parent / "java" / "src" / "Load.java"
# A fixed heap size gives comparable garbage collection; all other JVM settings are the defaults.
HEAP = ["-Xms512m", "-Xmx512m"]


def class_path() -> str:
    """Return the class path with the load; compiles its source if that has changed.

    Raises:
        LoadError: it does not compile.
        JavaMissingError: no JDK, no Maven, or the jars cannot be downloaded.
    """
    jvm.require_tools()
    libraries = jvm.class_path(VERSION, "rocketmq-client")
    digest = hashlib.sha256(SOURCE.read_bytes()).hexdigest()[:16]
    folder = jvm.cache_folder() / VERSION / f"load-{digest}"
    if not folder.exists():
        part = Path(tempfile.mkdtemp(prefix=f"{folder.name}-", dir=folder.parent))
        try:
            _compile(libraries, part)
            part.rename(folder)
        except FileExistsError:
            pass  # another run was faster
        finally:
            shutil.rmtree(part, ignore_errors=True)
    return f"{folder}{os.pathsep}{libraries}"


def _compile(libraries: str, folder: Path) -> None:
    flags = ["-encoding", "UTF-8", "--release", "11"]
    done = subprocess.run(
        ["javac", *flags, "-cp", libraries, "-d", str(folder), str(SOURCE)],
        check=False,
        capture_output=True,
        text=True,
    )
    if done.returncode:
        raise programs.LoadError(f"{SOURCE} does not compile:\n{done.stdout}{done.stderr}")


def java() -> list[str]:
    """Return the JVM's command line up to the load's own command; compiles the load if needed.

    Raises:
        LoadError: it does not compile.
        JavaMissingError: no JDK, no Maven, or the jars cannot be downloaded.
    """
    home = jvm.cache_folder() / VERSION / "load-home"
    return ["java", *HEAP, *jvm.MODULE_FLAGS, *jvm.isolation(home), "-cp", class_path(), "Load"]


def main() -> None:
    """Replace this process by the JVM, so that ending it ends the load."""
    try:
        command = [*java(), *sys.argv[1:]]
    except (jvm.JavaMissingError, programs.LoadError) as e:
        sys.exit(str(e))
    os.execvpe(command[0], command, jvm.environment())


if __name__ == "__main__":
    main()

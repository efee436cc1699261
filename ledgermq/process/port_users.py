"""Finds the processes that use a port."""

import contextlib
import re
from collections.abc import Iterator
from pathlib import Path

from ledgermq.base.tools import output_of

from .printable import printable


def users_of(port: int) -> str:
    """Describe the processes that use the port, with their command lines."""
    pids = pids_from_proc(port) if Path("/proc/net/tcp").exists() else pids_from_lsof(port)
    if not pids:
        return f"another user's process (sudo lsof -i :{port} names it)"
    return ", ".join(f"pid {pid} ({command(pid)})" for pid in pids)


def pids_from_proc(port: int) -> list[int]:
    """Return the processes that listen on the port, else those with another socket (Linux)."""
    inodes: dict[str, bool] = {}
    for table in ("/proc/net/tcp", "/proc/net/tcp6"):
        if not Path(table).exists():
            continue
        for line in Path(table).read_text().splitlines()[1:]:
            fields = line.split()
            if int(fields[1].rpartition(":")[2], 16) == port and fields[9] != "0":
                inodes[f"socket:[{fields[9]}]"] = fields[3] == "0A"
    found = {pid: inodes[name] for pid, name in _sockets() if name in inodes}
    listeners = [pid for pid, listens in found.items() if listens]
    return sorted(listeners or found)


def _sockets() -> Iterator[tuple[int, str]]:
    """Yield (pid, "socket:[inode]") for the sockets of all visible processes."""
    for folder in Path("/proc").glob("[0-9]*/fd"):
        # Another user's process, or a process or file that has ended or closed.
        with contextlib.suppress(OSError):
            for fd in folder.iterdir():
                with contextlib.suppress(OSError):
                    yield int(folder.parent.name), str(fd.readlink())


def pids_from_lsof(port: int) -> list[int]:
    """Return the processes that have a socket with this local port, from lsof (macOS)."""
    shown = _output("lsof", "-nP", f"-iTCP:{port}", "-Fpn")
    rows = re.findall(r"^p(\d+)\n((?:[^p].*\n?)*)", shown, re.MULTILINE)
    ours = re.compile(rf"^n[^>\s]*:{port}(->|$)", re.MULTILINE)
    return sorted({int(pid) for pid, names in rows if ours.search(names)})


def command(pid: int) -> str:
    """Return the command line of a process, if the system shows it."""
    try:
        words = Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")
        text = b" ".join(words).decode(errors="replace").strip()
    except OSError:
        text = _output("ps", "-ww", "-p", str(pid), "-o", "args=")
    return printable(text) or "command unknown"


def _output(*words: str) -> str:
    """Return "" if the tool is missing or hangs: it only adds details to an error."""
    with contextlib.suppress(OSError):
        return output_of(*words)
    return ""

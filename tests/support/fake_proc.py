"""A folder that replaces /proc, with made-up processes."""

import mmap
from pathlib import Path

import psutil
import pytest

from ledgermq.tooling import processes


def replace_proc(folder: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Let the local tools see only the processes in this new folder."""
    if not psutil.LINUX:
        pytest.skip("psutil reads /proc only on Linux")
    folder.mkdir()
    monkeypatch.setattr(processes, "PROC", str(folder))
    monkeypatch.setattr(psutil, "PROCFS_PATH", str(folder))
    return folder


def show(proc: Path, pid: int, program: str, arguments: list[str], state: str = "S") -> Path:
    """Add a process with 42 MB of memory; return its working folder."""
    folder = proc / str(pid)
    (folder / "work").mkdir(parents=True)
    (folder / "cwd").symlink_to(folder / "work")
    (folder / "exe").symlink_to(program)
    (folder / "cmdline").write_text("".join(f"{word}\0" for word in arguments))
    (folder / "statm").write_text(f"0 {(42 << 20) // mmap.PAGESIZE} 0 0 0 0 0")
    (folder / "stat").write_text(f"{pid} ({Path(program).name}) {state}{' 0' * 49}")
    return folder / "work"

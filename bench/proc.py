"""CPU time and memory of processes. Linux only (/proc)."""

import os
import platform
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

_TICKS_PER_S = os.sysconf("SC_CLK_TCK")
# Shared memory that /proc lists like a file.
_NO_FILES = ("/dev/shm/", "/dev/zero", "/memfd:", "/SYSV")


@dataclass(frozen=True)
class Memory:
    """Proportional set size of a process in bytes; shared pages are divided among their users.

    Attributes:
        pss: the total.
        without_files: the total without shared mappings of files (logs, queues, indexes); includes
            program and libraries, which are private mappings.
        anonymous: only memory without a file: heap, stacks, code generated at run time.
    """

    pss: int
    without_files: int
    anonymous: int


@dataclass
class Usage:
    """Resource use of several processes by name; complete after the `with` block.

    Attributes:
        seconds: measured time.
        cpu_s: CPU time, user and system, without JIT compilers; missing if a process has ended.
        jit_cpu_s: CPU time of the JIT compilers of all JVMs, which stop in a server that runs long.
        machine_cpu_s: CPU time of everything on the machine.
    """

    seconds: float = 0.0
    cpu_s: dict[str, float] = field(default_factory=dict)
    jit_cpu_s: float = 0.0
    machine_cpu_s: float = 0.0


def cpu_s(pid: int) -> float:
    """Return the CPU time that a process has used, user and system.

    Raises:
        ProcessLookupError: the process has ended.
    """
    try:
        # The id that clock_getcpuclockid(3) returns; /proc has only steps of 10 ms.
        return time.clock_gettime(~pid << 3 | 2)
    except OSError:
        raise ProcessLookupError(f"no process {pid}") from None


def jit_cpu_s(pid: int) -> float:
    """Return the CPU time of a JVM's compiler threads; 0 for another process."""
    total_ns = 0
    for task in list(Path(f"/proc/{pid}/task").iterdir()):
        with suppress(FileNotFoundError, ProcessLookupError):  # the thread has just ended
            if b"CompilerThre" in (task / "comm").read_bytes():
                total_ns += int((task / "schedstat").read_bytes().split()[0])
    return total_ns / 1e9


def machine_cpu_s() -> float:
    """Return the CPU time that everything on this machine has used since its start."""
    # The last two columns, of virtual machines, are also in the first two.
    ticks = Path("/proc/stat").read_text("ascii").splitlines()[0].split()[1:9]
    user, nice, system, _idle, _waiting, *interrupts = map(int, ticks)
    return (user + nice + system + sum(interrupts)) / _TICKS_PER_S


def memory(pid: int) -> Memory:
    """Return the current memory of a process.

    Raises:
        ProcessLookupError: the process has ended.
    """
    pss = shared_files = anonymous = 0
    in_shared_file = False
    for line in _read(pid, "smaps").splitlines():
        words = line.split()
        if not words[0].endswith(":"):
            # 7f00-7f01 rw-s 00000000 fe:00 1234 /path
            path = words[5] if len(words) > 5 else ""
            in_shared_file = words[1][3] == "s" and path.startswith("/")
            in_shared_file &= not path.startswith(_NO_FILES)
        elif words[0] == "Pss:":
            pss += int(words[1])
            shared_files += int(words[1]) if in_shared_file else 0
    for line in _read(pid, "smaps_rollup").splitlines():
        if line.startswith("Pss_Anon:"):
            anonymous = int(line.split()[1])
    return Memory(pss << 10, (pss - shared_files) << 10, anonymous << 10)


def peak_bytes(pid: int) -> int:
    """Return the largest resident set that a process has had."""
    line = next(line for line in _read(pid, "status").splitlines() if line.startswith("VmHWM:"))
    return int(line.split()[1]) << 10


def pss_bytes(pid: int, without_files: bool = True) -> int:
    """Proportional set size in bytes, with or without shared maps of files; see `Memory`."""
    now = memory(pid)
    return now.without_files if without_files else now.pss


@contextmanager
def usage(processes: Mapping[str, int]) -> Iterator[Usage]:
    """Measure the resource use of processes during the `with` block."""
    used = Usage()
    jit_before = {name: jit_cpu_s(pid) for name, pid in processes.items()}
    cpu_before = {name: cpu_s(pid) for name, pid in processes.items()}
    machine_before = machine_cpu_s()
    begin = time.monotonic()
    try:
        yield used
    finally:
        used.seconds = time.monotonic() - begin
        used.machine_cpu_s = machine_cpu_s() - machine_before
        for name, pid in processes.items():
            with suppress(ProcessLookupError, FileNotFoundError):
                total_s = cpu_s(pid) - cpu_before[name]
                jit_s = jit_cpu_s(pid) - jit_before[name]
                used.cpu_s[name] = round(total_s - jit_s, 6)
                used.jit_cpu_s += jit_s


def machine() -> dict[str, str]:
    """Describe this machine."""
    info = Path("/proc/cpuinfo").read_text("utf-8").splitlines()
    models = [line.partition(":")[2].strip() for line in info if line.startswith("model name")]
    total_kib = int(Path("/proc/meminfo").read_text("ascii").split()[1])
    return {
        "cpu": f"{os.cpu_count()} x {models[0] if models else platform.machine()}",
        "memory": f"{total_kib / (1 << 20):.0f} GiB",
        "system": f"{platform.system()} {platform.release()}",
        "python": platform.python_version(),
    }


def _read(pid: int, name: str) -> str:
    try:
        return Path(f"/proc/{pid}/{name}").read_text("utf-8", "replace")
    except FileNotFoundError:
        raise ProcessLookupError(f"no process {pid}") from None

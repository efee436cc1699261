"""Ends the processes of a temporary folder with this program, also when that is killed."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from ledgermq.tooling import processes

_ENDED_S = 10.0

# Runs as a process of its own. The pipe ends with this program, whatever ended it. A pid in a file
# can belong to another program by now, whose command line does not name the folder.
_SCRIPT = r"""
read -r _
for file in "$1"/run/*.pid; do
    read -r pid <"$file" || continue
    if [ -r /proc/self/cmdline ]; then words=$(tr '\0' ' ' <"/proc/$pid/cmdline")
    else words=$(ps -ww -p "$pid" -o args=); fi
    case $words in *"$1/"*) kill -9 "$pid" ;; esac
done
# A process that was just started, and has no pid file yet, ends without its configuration.
rm -rf -- "$1"
"""


@contextmanager
def temporary(folder: Path) -> Iterator[None]:
    """Kill all processes in a folder and remove it when the block or this program ends.

    Args:
        folder: its full path; `run/NAME.pid` in it has the pid of each process, and the command
            line of each names a file in the folder.
    """
    keeper = subprocess.Popen(
        ["/bin/sh", "-c", _SCRIPT, "ledgermq-keeper", str(folder)],
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        # Ctrl-C in the terminal must not end it.
        start_new_session=True,
    )
    try:
        yield
    finally:
        pids = [processes.read_pid(file) or 0 for file in (folder / "run").glob("*.pid")]
        running = [pid for pid in pids if f"{folder}/" in processes.command_line(pid)]
        # A line, because a fork of this program may keep the pipe open.
        with suppress(BrokenPipeError):
            keeper.communicate(b"\n")
        processes.wait_ended(running, _ENDED_S)

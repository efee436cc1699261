"""Runs the programs of docs/raft.md as three processes, on free ports."""

import os
import re
import select
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.drill.fast_try import ROOT
from tests.support import free_ports
from tests.unit.docs.blocks import blocks_of

GUIDE = ROOT / "docs" / "raft.md"


def program_of(name: str, guide: Path) -> str:
    return next(b.text for b in blocks_of(guide) if b.language == "python" and b.file_name == name)


class Terminals:
    """A process for each name."""

    def __init__(self, command: list[str], folder: Path, stack: ExitStack) -> None:
        self._command, self._folder, self._stack = command, folder, stack
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

    def start(self, name: str) -> None:
        env = {key: value for key, value in os.environ.items() if key != "PYTHONPATH"}
        process = subprocess.Popen(
            [*self._command, name],
            cwd=self._folder,
            env=env,
            bufsize=0,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        self.processes[name] = self._stack.enter_context(process)
        self._stack.callback(process.kill)

    def kill(self, name: str) -> None:
        process = self.processes.pop(name)
        process.kill()
        process.wait()

    def next_line(self, *names: str) -> tuple[str, str]:
        """Return which of these processes prints next, and its line."""
        outputs = {self.processes[name].stdout: name for name in names}
        ready = select.select(list(outputs), [], [], 30)[0]
        assert ready, f"{names} print nothing"
        return outputs[ready[0]], ready[0].readline().decode().rstrip("\n")

    def type(self, name: str, line: str) -> str:
        self.processes[name].stdin.write(f"{line}\n".encode())
        return self.next_line(name)[1]


@contextmanager
def running(python: Path, folder: Path, name: str, guide: Path) -> Iterator[Terminals]:
    ports = iter(free_ports(3))
    program = re.sub(r":700\d", lambda _: f":{next(ports)}", program_of(name, guide))
    (folder / name).write_text(program)
    with ExitStack() as stack:
        terminals = Terminals([str(python), "-u", name], folder, stack)
        for node in "abc":
            terminals.start(node)
        yield terminals


def check_dictionary(python: Path, folder: Path, guide: Path = GUIDE) -> None:
    """The session of the guide prints what it shows; then each node is killed in turn."""
    lines = iter(re.findall(r"(?s)```text\n(.*?)```", guide.read_text())[0].splitlines())
    with running(python, folder, "replicated_dict.py", guide) as terminals:
        for line in lines:
            if line.startswith("kill -9 "):
                terminals.kill(line[-1])
            elif line.startswith("start "):
                terminals.start(line[-1])
            else:
                assert terminals.type(*line.split("> ")) == next(lines)
        former = "blue"
        for victim, other in ("ab", "bc", "ca"):
            terminals.kill(victim)
            assert terminals.type(other, f"color={victim}") == f"color was {former}"
            terminals.start(victim)
            assert terminals.type(victim, "color") == f"color is {victim}"
            former = victim
        for process in terminals.processes.values():
            process.stdin.close()
            assert process.wait(30) == 0


def check_one_active(python: Path, folder: Path, guide: Path = GUIDE) -> None:
    """After a kill of the active process, another one has a higher token."""
    with running(python, folder, "one_active.py", guide) as terminals:
        active, first = terminals.next_line(*"abc")
        # A new group has admitted all its members by the time of the next line.
        assert terminals.next_line(*"abc") == (active, first)
        terminals.kill(active)
        _, second = terminals.next_line(*terminals.processes)
        tokens = [int(line.removeprefix("active with token ")) for line in (first, second)]
        assert tokens[0] < tokens[1]

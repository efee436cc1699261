"""The process that ends a temporary cluster."""

import subprocess
from pathlib import Path

from ledgermq.local.machine.keeper import temporary


def test_keeper_kills_only_the_processes_of_its_folder(tmp_path: Path) -> None:
    folder = tmp_path / "a b"
    (folder / "run").mkdir(parents=True)
    (folder / "conf").touch()
    ours = subprocess.Popen(["tail", "-f", folder / "conf"])
    # Has the pid of a node that ended long ago.
    other = subprocess.Popen(["sleep", "60"])
    try:
        for name, process in {"n0": ours, "n1": other}.items():
            (folder / "run" / f"{name}.pid").write_text(f"{process.pid}\n")
        with temporary(folder):
            assert ours.poll() is None
        assert ours.wait(10) == -9
        assert other.poll() is None
        assert not folder.exists()
    finally:
        for process in (ours, other):
            process.kill()
            process.wait()

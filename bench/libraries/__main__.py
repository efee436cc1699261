"""Three processes of each Raft library on loopback; the leader appends entries of 128 bytes.

    python -m bench.libraries

The libraries take turns, and the result is the median of the rounds. Ours and hashicorp/raft with
Bolt flush each entry to disk; PySyncObj keeps its log in memory. A missed bar is exit code 1.
"""

import json
import os
import select
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

import click

from ledgermq.compiled import describe_mode
from tests.support import free_ports, go

HERE = Path(__file__).parent
OURS = [sys.executable, "-m", f"{__package__}.node"]
# By the number of calls in flight: our rate over that of hashicorp/raft must reach this.
BARS = {1: 1.5, 64: 2.0}
MAX_MB = 60
_TIMEOUT_S = 3600


def run_group(program: list[str], folder: Path, *arguments: object) -> tuple[float, float]:
    """Return the leader's rate, and the highest peak memory of the three processes in MB."""
    addresses = ",".join(f"127.0.0.1:{port}" for port in free_ports(3))
    with ExitStack() as stack:
        nodes = []
        for me in range(3):
            store = stack.enter_context(TemporaryDirectory(dir=folder))
            command = [*program, str(me), addresses, store, *map(str, arguments)]
            nodes.append(stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE)))
            stack.callback(nodes[-1].kill)
        ready = select.select([node.stdout for node in nodes if node.stdout], [], [], _TIMEOUT_S)[0]
        if not ready or not (line := ready[0].readline()):
            raise click.ClickException(f"{program[-1]} has reported no rate; see its errors above")
        return json.loads(line)["per_s"], max(_peak_mb(node.pid) for node in nodes)


def _peak_mb(pid: int) -> float:
    status = Path(f"/proc/{pid}/status").read_text()
    return int(status.partition("VmHWM:")[2].split()[0]) * 1024 / 1e6


def _pysyncobj(in_flight: int, seconds: float) -> float:
    options = f"--in-flight={in_flight}", f"--seconds={seconds}"
    # It logs thousands of errors in a healthy group.
    command = [sys.executable, "-m", "bench.raft_pysyncobj", *options]
    return float(json.loads(subprocess.check_output(command, stderr=subprocess.DEVNULL))["per_s"])


@click.command(help=__doc__)
@click.option("--rounds", default=5, show_default=True)
@click.option("--seconds", default=3.0, show_default=True, help="of each measurement")
@click.option("--entries", default=10_000_000, show_default=True, help="before memory is read")
@click.option("--folder", type=Path, default="build", show_default=True, help="on a real disk")
def main(rounds: int, seconds: float, entries: int, folder: Path) -> None:
    """The command line."""
    folder.mkdir(exist_ok=True)
    theirs, is_met = [str(go.build(HERE / "hashicorp", "hashicorp"))], True
    print(f"Python {sys.version.split()[0]}, {describe_mode()}; load {os.getloadavg()[0]:.2f}")
    for in_flight, bar in BARS.items() if rounds else ():
        rates: dict[str, list[float]] = {"ledgermq": [], "hashicorp/raft": [], "PySyncObj": []}
        for _ in range(rounds):
            rates["ledgermq"].append(run_group(OURS, folder, in_flight, seconds)[0])
            rates["hashicorp/raft"].append(run_group(theirs, folder, in_flight, seconds)[0])
            rates["PySyncObj"].append(_pysyncobj(in_flight, seconds))
        for name, found in rates.items():
            print(f"{in_flight} in flight, {name}: {median(found):,.0f}/s of {found}")
        ratio = median(rates["ledgermq"]) / median(rates["hashicorp/raft"])
        print(f"{in_flight} in flight: {ratio:.2f} times hashicorp/raft; the bar is {bar}")
        is_met &= ratio >= bar
    if entries:
        rate, peak_mb = run_group(OURS, folder, 64, 0, entries)
        print(
            f"{entries:,} entries at {rate:,.0f}/s: at most {peak_mb:.1f} MB; the bar is {MAX_MB}"
        )
        is_met &= peak_mb < MAX_MB
    sys.exit(not is_met)


if __name__ == "__main__":
    main()

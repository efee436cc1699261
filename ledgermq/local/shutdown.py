"""The command `mqshutdown`: ends every ledgermq process of a kind on this machine."""

import os
import signal
import sys
from collections.abc import Sequence

from ledgermq.tooling.processes import pids_of

_NOT_RUNNING = 255


def main(arguments: Sequence[str] | None = None) -> None:
    """Run `mqshutdown`; exit codes: 0 asked to end, 1 not allowed, 2 wrong usage, 255 none runs."""
    words = list(sys.argv[1:] if arguments is None else arguments)
    if words not in (["broker"], ["namesrv"], ["proxy"]):
        sys.stderr.write("usage: mqshutdown broker | namesrv | proxy\n")
        sys.exit(2)
    name, pids = f"mq{words[0]}", pids_of(words[0])
    if not pids:
        sys.stdout.write(f"No {name} running.\n")
        sys.exit(_NOT_RUNNING)
    # All pids in one line, as in upstream's messages.
    shown = " ".join(map(str, pids))
    sys.stdout.write(f"The {name}({shown}) is running...\n")
    failed = False
    for pid in pids:
        try:
            os.kill(pid, signal.SIGTERM)
        except OSError as e:
            sys.stderr.write(f"{name}({pid}): {e.strerror}\n")
            failed = True
    if failed:
        sys.exit(1)
    sys.stdout.write(f"Send shutdown request to {name}({shown}) OK\n")


if __name__ == "__main__":
    main()

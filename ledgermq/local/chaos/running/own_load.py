"""The program that `ledgermq chaos` runs if the user names none."""

import logging
import math
import os
import sys
from pathlib import Path

from ledgermq.local.chaos.plan import FAULTS_ENDED
from ledgermq.tooling.load import Load, Shape
from ledgermq.tooling.report.record import INTERRUPTED
from ledgermq.tooling.waiting import wait_for

_SEND_S, _BACKLOG_S = 15, 60


def _run(ended: Path) -> int | str:
    """Send and consume until a file exists; return 1 if an acknowledged message is missing."""
    with Load(os.environ["NAMESRV_ADDR"], Shape("Drill", queues=8, consumes=True)) as load:
        # The run ends this program if the faults fail.
        if not (
            load.await_send(_SEND_S)
            and wait_for(lambda: ended.exists() or None, math.inf)
            and load.await_send(_SEND_S)
        ):
            return f"The load has failed without any fault in effect: {load.problem}"
        counts = load.check(_BACKLOG_S)
    sys.stdout.write(
        f"The consumer got {counts.received:,} of {counts.acknowledged:,} acknowledged messages."
        f" Failed sends: {counts.failed:,}.\n"
    )
    return int(counts.received < counts.acknowledged)


if __name__ == "__main__":
    # The client would warn about each fault.
    logging.getLogger("ledgermq").setLevel(logging.ERROR)
    try:
        sys.exit(_run(Path(os.environ["LEDGERMQ_CHAOS_FOLDER"], FAULTS_ENDED)))
    except KeyboardInterrupt:
        sys.exit(INTERRUPTED)

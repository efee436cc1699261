"""Runs in the guest: `python brokers.py SYNCS NODE...` starts the brokers of /run/NODE.conf.

Imports are most of an emulated start, so the brokers share them. Unless SYNCS is 0, they freeze in
their recovery: the first one before that sync of a file, each further one a sync later, and all
before they listen. Each then writes the place to /run/NODE.frozen.
"""

import itertools
import os
import signal
import sys
from pathlib import Path

from ledgermq.broker.__main__ import main
from ledgermq.remoting.server import RemotingServer


def freeze_in_recovery(node, syncs):
    count, real_sync = itertools.count(1), os.fdatasync

    def freeze(place):
        Path(f"/run/{node}.frozen").write_text(f"{node} froze before {place}\n")
        os.kill(os.getpid(), signal.SIGSTOP)

    def sync(file):
        if next(count) == syncs:
            freeze(f"a sync of {Path(f'/proc/self/fd/{file}').readlink()}")
        real_sync(file)

    os.fdatasync = sync
    RemotingServer.start = lambda *_: freeze("listening")


if __name__ == "__main__":
    for later, name in enumerate(sys.argv[2:]):
        if not os.fork():
            os.environ["ROCKETMQ_LOG_HOME"] = f"/run/{name}"
            if int(sys.argv[1]):
                freeze_in_recovery(name, int(sys.argv[1]) + later)
            sys.exit(main(["-c", f"/run/{name}.conf"]))

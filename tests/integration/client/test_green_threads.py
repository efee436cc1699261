"""Blocking clients in a process that gevent has patched, such as a worker of gunicorn or celery."""

import subprocess
import sys

import pytest

pytest.importorskip("gevent", reason="gevent has no package for this platform")

PROGRAM = """
from gevent import monkey
monkey.patch_all()

import gevent, os, sys, threading
from ledgermq import ClientError, sync

# gevent does this after the first fork, and misses the end of a child that is quicker.
gevent.get_hub().loop.install_sigchld()
address = sys.argv[1]
with sync.Producer("one", address) as one, sync.Producer("two", address) as two:
    threads = [threading.Thread(target=p.send, args=("T", "x")) for p in (one, two, one, two)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    with sync.Consumer("cg", "T", address, start="earliest") as consumer:
        for count, message in enumerate(consumer, 1):
            message.ack()
            if count == 4:
                break
    if child := os.fork():
        os.waitpid(child, 0)
        one.send("T", "from the parent")
        print("sent", flush=True)
    else:
        try:
            one.send("T", "x")
        except ClientError as error:
            print(type(error).__name__, flush=True)
        os._exit(0)
"""


def test_several_clients_threads_and_forks_work_with_gevent(remote):
    command = [sys.executable, "-c", PROGRAM, remote.nameserver]
    done = subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, timeout=50)
    assert done.stdout.split() == ["ForkedClient", "sent"]
    assert len(remote.cluster.bodies("T")) == 5

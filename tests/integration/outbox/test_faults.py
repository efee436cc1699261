"""Four writers and two senders on each database, with two broker groups that have users and TLS.

Senders freeze and die at the worst places, leaders are killed, and the database crashes. Each
committed message must arrive, in the order of its key, and no other one.
"""

import asyncio
import os
import random
import signal
import ssl
import subprocess
import sys
import threading
import time
from collections import Counter, defaultdict
from contextlib import AsyncExitStack
from itertools import pairwise

import psutil
import pytest
import sqlalchemy as sa

from ledgermq import Admin, PullConsumer, Rule, outbox_tables, sync
from ledgermq.base.net.tls.settings import TlsSettings
from tests.support import until
from tests.support.brokers import HOST, Brokers, start_name_server
from tests.support.certificates import Authority
from tests.support.databases import database
from tests.support.users import ROOT, SHOP, WITH_USERS

pytestmark = [pytest.mark.chaos, pytest.mark.timeout(600)]

KEYS = 12
# SIGUSR1 kills a sender before its next delete, and SIGUSR2 freezes it before its next send.
SENDER = """
import os, signal, ssl, sys
from ledgermq import sync
from ledgermq.client.outbox import lease, row_producer
from ledgermq.client.outbox.sql import store

url, names, authority, user, password, mode = sys.argv[1:]
lease.LEASE_MS, store.BATCH_ROWS, store.MAX_BACKOFF_MS, armed = 3000, 40, 2000, {}
signal.signal(signal.SIGUSR1, lambda *_: armed.update(settle=signal.SIGKILL))
signal.signal(signal.SIGUSR2, lambda *_: armed.update(_send=signal.SIGSTOP))

def trap(owner, name):
    def call(*args, work=getattr(owner, name), **kwargs):
        if name in armed:
            os.kill(os.getpid(), armed.pop(name))
        return work(*args, **kwargs)
    setattr(owner, name, call)

trap(store, "settle")
trap(row_producer.RowProducer, "_send")
if mode == "without a lease":
    store.take_lease = lambda db, owner, *_: owner
if mode == "reversed":
    store._with_bodies = lambda db, rows: rows[::-1]
tls = ssl.create_default_context(cafile=authority)
sender = sync.OutboxSender("shop", url, names, tls=tls, access_key=user, secret_key=password)
print(flush=True)
sender.serve()
"""


def write(db, seed, stop):
    """Number each account's messages; a transaction that rolls back sends the number -1."""
    outbox, rng = sync.Outbox(), random.Random(seed)
    while not stop.wait(0.02):
        key, count, is_kept = rng.randrange(KEYS), rng.choice((1, 1, 3)), rng.random() > 0.1
        try:
            with db.engine.connect() as connection:
                connection.exec_driver_sql(f"UPDATE accounts SET n = n + {count} WHERE id = {key}")
                last = connection.scalar(sa.text(f"SELECT n FROM accounts WHERE id = {key}"))
                for n in range(last - count + 1, last + 1):
                    outbox.send(connection, "shop", f"{key} {n if is_kept else -1}", key=str(key))
                # The ids commit out of order.
                time.sleep(rng.choice((0, 0, 0, 0.01, 0 if db.kind == "sqlite" else 0.2)))
                connection.commit() if is_kept else connection.rollback()
        except sa.exc.DBAPIError:
            stop.wait(0.3)


class Senders:
    def __init__(self, *arguments):
        self._command = [sys.executable, "-c", SENDER, *map(str, arguments)]
        self.processes = []

    async def tend(self):
        """Wake the frozen ones, and replace the dead ones."""
        for process in [*self.processes]:
            process.send_signal(signal.SIGCONT)
            if process.poll() is not None:
                assert process.returncode == -signal.SIGKILL
                self.processes.remove(process)
        while len(self.processes) < 2:
            process = subprocess.Popen(self._command, stdout=subprocess.PIPE)  # noqa: ASYNC220
            self.processes.append(process)
            with process.stdout:
                await asyncio.to_thread(process.stdout.readline)

    async def hit(self, number, status):
        """Arm both senders, and return the first one that the fault has hit."""

        def victim():
            return next(
                (p for p in self.processes if psutil.Process(p.pid).status() == status), None
            )

        for process in self.processes:
            os.kill(process.pid, number)
        return await until(victim, 60, f"a sender that is {status}")

    async def progress(self, count, more=60, *, but=None):
        """Wait until the brokers have more messages; the sender `but` stays frozen."""

        async def has_grown():
            if but is None:
                await self.tend()
            for process in self.processes:
                if process is not but:
                    process.send_signal(signal.SIGCONT)
            await asyncio.sleep(0.1)
            return await count() >= wanted

        wanted = await count() + more
        await until(has_grown, 120, "further messages")

    def kill(self):
        for process in self.processes:
            process.kill()
            process.wait()


async def secured_groups(stack, folder):
    """Return the name server, the groups, and the authority."""
    authority = Authority(folder)
    tls = TlsSettings(authority.keys())
    server = await start_name_server(folder, tls=tls)
    stack.push_async_callback(server.stop)
    names, groups = f"{HOST}:{server.port}", []
    for name in "AB":
        more = WITH_USERS | {"broker_name": name, "dleger_group": name, "tls": tls}
        more["mapped_file_size_consume_queue"] = 200_000
        group = Brokers(folder / name, nodes=3, namesrv_addr=(names,), **more)
        groups.append(await stack.enter_async_context(group))
    table = server.server.table
    await until(lambda: all((g := table.member_group(name)) and g.leader for name in "AB"))
    return names, groups, authority


def judge(db, messages):
    """Count what breaks a promise, and the copies, which break none."""
    found, ids = defaultdict(list), set()
    for message in sorted(messages, key=lambda m: m.queue_offset):
        if message.msg_id not in ids:
            key, n = map(int, message.body.split())
            found[key].append(n)
        ids.add(message.msg_id)
    faults = Counter()
    for key, last in db.rows("SELECT id, n FROM accounts"):
        wanted = set(range(1, last + 1))
        faults["lost"] += len(wanted - set(found[key]))
        faults["extra"] += len(set(found[key]) - wanted)
        faults["disordered"] += sum(a >= b for a, b in pairwise(found[key]))
    print(f"{db.kind}: {len(ids)} messages, {len(messages) - len(ids)} copies, {dict(faults)}")
    return {*+faults}


async def inject_faults(db, groups, senders, count):
    await senders.progress(count)
    frozen = await senders.hit(signal.SIGUSR2, psutil.STATUS_STOPPED)
    await senders.progress(count, 300, but=frozen)
    await senders.progress(count)
    await senders.hit(signal.SIGUSR1, psutil.STATUS_ZOMBIE)
    await senders.progress(count)
    for group in groups:
        leader = await group.leader()
        await group.crash(name := leader.config.dleger_self_id)
        await senders.progress(count, 200)
        await group.start(name)
        if group is groups[0]:
            await asyncio.to_thread(db.crash)
            await asyncio.to_thread(db.start)
            await senders.progress(count)


@pytest.mark.parametrize(
    ("kind", "mode", "faults"),
    [
        ("sqlite", "", set()),
        pytest.param("postgresql", "", set(), marks=pytest.mark.postgres),
        ("mariadb", "", set()),
        ("mysql", "", set()),
        pytest.param("postgresql", "without a lease", set(), marks=pytest.mark.postgres),
        ("sqlite", "reversed", {"disordered"}),  # the checker notices a broken sender
    ],
)
async def test_committed_messages_arrive_in_order(tmp_path, kind, mode, faults):
    async def count():
        leaders = [await group.leader() for group in groups]
        return sum(app.reader.max_offset("shop", n) for app in leaders for n in (0, 1))

    async with AsyncExitStack() as stack:
        db = stack.enter_context(database(kind))
        outbox_tables(metadata := sa.MetaData())
        metadata.create_all(db.engine)
        db.rows("CREATE TABLE accounts (id integer PRIMARY KEY, n integer)")
        db.rows("INSERT INTO accounts VALUES " + ",".join(f"({k}, 0)" for k in range(KEYS)))
        names, groups, authority = await secured_groups(stack, tmp_path)
        root = {"access_key": ROOT.access_key, "secret_key": ROOT.secret_key, "timeout": 30}
        root["tls"] = ssl.create_default_context(cafile=authority.path)
        admin = await stack.enter_async_context(Admin(names, **root))
        await admin.create_topic("shop", queues=2)
        await admin.create_user(SHOP.access_key, SHOP.secret_key)
        await admin.set_rules(SHOP.access_key, [Rule("Topic:shop", ["Pub"])])
        senders = Senders(db.url, names, authority.path, SHOP.access_key, SHOP.secret_key, mode)
        stack.callback(senders.kill)
        stack.callback((stop := threading.Event()).set)
        writers = asyncio.gather(*(asyncio.to_thread(write, db, seed, stop) for seed in range(4)))
        await inject_faults(db, groups, senders, count)
        stop.set()
        await writers

        async def is_empty():
            await senders.tend()
            return not await asyncio.to_thread(db.waiting)

        await until(is_empty, 120, "an empty outbox")
        stored, messages = sum((await admin.offsets("shop")).values()), []
        async with PullConsumer("judge", "shop", names, start="earliest", **root) as consumer:
            while len(messages) < stored:
                messages += await consumer.poll(max=500, timeout=20)
        assert {message.broker_name for message in messages} == {"A", "B"}
        assert judge(db, messages) == faults

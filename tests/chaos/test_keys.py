"""Two workers and an official gRPC client share ordered keys; leader, proxy and worker die."""

import asyncio
import math
import os
import subprocess
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from ledgermq import Producer
from tests.interop.conftest import unavailable
from tests.interop.java_client import Session
from tests.interop.old_clients import ClientMissingError
from tests.support import go, wait_until
from tests.support.certificates import Authority
from tests.support.cluster import ROOT, Node, PythonLauncher
from tests.support.releases import RELEASES, ReleaseLauncher, ReleaseMissingError
from tests.support.users import SHOP

from .combined.site import PATIENCE_S, Site
from .grpc_field import LANGUAGES, Setup
from .grpc_load import AT, TOPIC, GrpcLoad

pytestmark = pytest.mark.chaos

KEYS, STEPS = int(os.environ.get("LEDGERMQ_KEYS", "2000")), 4
# A lease must outlast a failover; otherwise its key may have a second handler.
LEASE_S = 12
PROXY_KEYS = {"defaultInvisibleTimeMills": f"{LEASE_S}000", "renewAheadTimeMillis": "8000"}
NO_USERS = {"authenticationEnabled": "false", "authorizationEnabled": "false"}
WORKER = f"""
import asyncio, os, sys, time
from ledgermq import SimpleConsumer

journal = os.open(sys.argv[1], os.O_WRONLY | os.O_APPEND)

def note(event, message):
    fields = time.monotonic() * 1000, event, os.getpid(), message.body
    os.write(journal, b"%f %s %d %s\\n" % fields)

async def handle(message):
    note(b"received", message)
    await asyncio.sleep(3600 if message.key == "stuck" else 0.01)
    note(b"handled", message)

options = dict(start="earliest", ordered=True, lease={LEASE_S}, drain_timeout=0.5)
asyncio.run(SimpleConsumer("ledger", "{TOPIC}", **options).serve(handle))
"""


class Journal:
    """The events of all handlers, with the times of the machine's monotonic clock.

    Attributes:
        ended_ms: when each worker was told to end, by process id.
    """

    def __init__(self, path: Path, client: Session) -> None:
        self.path, self.client = path, client
        self.ended_ms: dict[str, float] = {}
        path.touch()

    def of_workers(self, name: str) -> Iterator[tuple[float, str, str]]:
        """Yield time, consumer and body of the events `received` or `handled`."""
        for line in self.path.read_text().split("\n")[:-1]:
            at_ms, event, pid, body = line.split()
            if event == name:
                yield float(at_ms), pid, body

    def events(self, name: str) -> Iterator[tuple[float, str, str]]:
        """Like `of_workers`, and the events of the gRPC client."""
        yield from self.of_workers(name)
        yield from ((e["atMs"], "gRPC", e["body"]) for e in self.client.report.of(name, "ledger"))

    def wait_for(self, count: float) -> None:
        """Wait until so many different messages are handled."""
        deadline = time.monotonic() + PATIENCE_S * max(KEYS / 2000, 1)
        while (found := len({body for *_, body in self.events("handled")})) < count:
            assert time.monotonic() < deadline, f"{found} of {count} messages are handled"
            time.sleep(KEYS / 10_000)

    def will_end(self, process: subprocess.Popen[bytes]) -> None:
        self.ended_ms[str(process.pid)] = time.monotonic() * 1000

    def check(self, keys: Sequence[str]) -> None:
        """Check that each key is complete and in order, and had one handler at a time."""
        holders, done = dict[str, str](), defaultdict[str, int](int)
        events = ((*e, name) for name in ("received", "handled") for e in self.events(name))
        for at_ms, consumer, body, name in sorted(events):
            key, step = body.split("_")
            if name == "handled":
                assert holders.pop(key) == consumer, f"key {key} has two holders"
                done[key] = int(step) + 1
                continue
            if holder := holders.get(key):
                problem = f"{consumer} got {body} at {at_ms} ms, while {holder} held its key"
                assert self.ended_ms.get(holder, math.inf) < at_ms, problem
            assert done[key] - 1 <= int(step) <= done[key], f"{body} after {done[key] - 1}"
            holders[key] = consumer
        assert done == dict.fromkeys(keys, STEPS)


@contextmanager
def worker(
    site: Site, journal: Journal, import_path: str = str(ROOT)
) -> Iterator[subprocess.Popen[bytes]]:
    variables = os.environ | {"NAMESRV_ADDR": site.servers.name_server, "PYTHONPATH": import_path}
    command = [sys.executable, "-P", "-c", WORKER, str(journal.path)]
    with subprocess.Popen(command, cwd=ROOT, env=variables) as process:
        try:
            yield process
        finally:
            process.kill()


async def send(site: Site, keys: Sequence[str], steps: range) -> None:
    async with Producer("bank", site.servers.name_server, timeout=PATIENCE_S) as producer:
        for step in steps:
            for at in range(0, len(keys), 500):
                sends = (producer.send(TOPIC, f"{k}_{step}", key=k) for k in keys[at : at + 500])
                await asyncio.gather(*sends)


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    try:
        go.go_tool()
    except go.GoMissingError as e:
        unavailable(str(e))
    site = Site(tmp_path, has_links=True)
    try:
        yield site
    finally:
        site.stop()


def secure(folder: Path, patch: pytest.MonkeyPatch) -> Mapping[str, str]:
    """Give all later processes and clients TLS and an account; return the TLS keys of clients."""
    authority, file = Authority(folder), folder / "tls.properties"
    client = {"tls.enable": "true", "tls.client.trustCertPath": str(authority.path)}
    # The fixtures ask the name servers without TLS.
    keys = authority.keys("permissive", hosts=("127.0.0.1", "127.0.0.2")) | client
    file.write_text("".join(f"{key} = {value}\n" for key, value in keys.items()))
    patch.setenv("LEDGERMQ_TLS_FILE", str(file))
    patch.setenv("LEDGERMQ_ACCESS_KEY", SHOP.access_key)
    patch.setenv("LEDGERMQ_SECRET_KEY", SHOP.secret_key)
    return client


async def set_up(site: Site, setup: Setup, keys: Sequence[str], *, is_spread: bool) -> GrpcLoad:
    """Start the servers and an idle gRPC client, and send the first half of the steps."""
    conf = {"tls.server.mode": "enforcing"} if setup.has_tls else NO_USERS
    await site.add_group(3, conf)
    try:
        load = await site.add_grpc(setup)
    except ClientMissingError as e:
        unavailable(str(e))
    await send(site, keys, range(STEPS // 2))
    if is_spread:
        await site.add_group(1, conf)
    await site.mqadmin(f"updateSubGroup {AT} -g ledger --attributes +order.by=key")
    return load


async def spread_and_send(site: Site, keys: Sequence[str], *, is_spread: bool) -> None:
    """Send the second half of the steps; one while the topic is spread, and one afterwards."""
    command = f"spreadTopic -t {TOPIC} {AT} -w 3 --ordered --yes"
    spreading = [site.mqadmin(command)] if is_spread else []
    await asyncio.gather(send(site, keys, range(STEPS // 2, STEPS - 1)), *spreading)
    await send(site, keys, range(STEPS - 1, STEPS))


@pytest.mark.parametrize("variant", ["plain", "secured", "spread"])
def test_keys_stay_in_order_while_a_leader_a_proxy_and_a_worker_are_killed(
    site: Site, monkeypatch: pytest.MonkeyPatch, variant: str
) -> None:
    is_secured, is_spread = variant == "secured", variant == "spread"
    tls = secure(site.folder, monkeypatch) if is_secured else {}
    setup = Setup("python", is_secured, is_secured, {**PROXY_KEYS, **tls})
    # A stuck key before a cut would block all keys after it.
    keys = [*([] if is_spread else ["stuck"]), *map(str, range(KEYS))]
    site.servers.start()
    load = asyncio.run(set_up(site, setup, keys, is_spread=is_spread))
    journal, total = Journal(site.folder / "journal", load.client), KEYS * STEPS

    with ExitStack() as stack:
        survivor = stack.enter_context(worker(site, journal))
        first = f" {keys[0]}_0\n"
        wait_until(lambda: first in journal.path.read_text(), PATIENCE_S, "the first message")
        victim = stack.enter_context(worker(site, journal))
        load.client.run(f"consume,as=ledger,topic={TOPIC},group=ledger,pause=0.01")
        journal.wait_for(0.05 * total)
        asyncio.run(spread_and_send(site, keys, is_spread=is_spread))
        journal.wait_for(0.2 * total)
        site.groups["G0"].kill9(site.leader("G0"))
        journal.wait_for(0.4 * total)
        with load.field.kill_proxy():
            journal.wait_for(0.6 * total)
            journal.will_end(victim)
            victim.kill()
            journal.wait_for(total)
        journal.will_end(survivor)
        survivor.terminate()
        assert survivor.wait(30) == 0

    # Only the gRPC client is left, for the stuck key and a new one.
    asyncio.run(send(site, ["late"], range(STEPS)))
    journal.wait_for((len(keys) + 1) * STEPS)
    journal.check([*keys, "late"])


@pytest.mark.timeout(600)
def test_keys_stay_in_order_while_a_group_of_the_last_release_upgrades(site: Site) -> None:
    """The proxies and a worker stay old, and that worker holds a lease all the time."""
    try:
        site.launcher = old = ReleaseLauncher(RELEASES[-1])
    except ReleaseMissingError as e:
        unavailable(str(e))
    keys = ["stuck"]
    site.servers.start()
    load = asyncio.run(set_up(site, Setup("python", False, False, PROXY_KEYS), [], is_spread=False))
    journal, group = Journal(site.folder / "journal", load.client), site.groups["G0"]
    group.launcher = PythonLauncher()

    async def lead(node: Node) -> None:
        if site.leader("G0") is not node:
            await site.mqadmin(f"transferLeader -b G0 -i {node.name}")
            await site.registered()

    async def upgrade(node: Node) -> None:
        await asyncio.to_thread(group.terminate, node)
        await site.start("G0")
        await lead(node)
        await lead(group.nodes[-1])

    async def upgrade_under_load(node: Node) -> None:
        upgrading = asyncio.create_task(upgrade(node))
        while not upgrading.done():
            keys.extend(new := [f"order-{len(keys) + n}" for n in range(20)])
            await send(site, new, range(STEPS))
        await upgrading

    asyncio.run(send(site, keys, range(STEPS)))
    with worker(site, journal, old.import_path) as holder:
        wait_until(lambda: "stuck_0" in journal.path.read_text(), PATIENCE_S, "the first message")
        load.client.run(f"consume,as=ledger,topic={TOPIC},group=ledger,pause=0.01")
        with worker(site, journal):
            for node in group.nodes:
                asyncio.run(upgrade_under_load(node))
                journal.wait_for((len(keys) - 1) * STEPS)
        journal.will_end(holder)
    journal.wait_for(len(keys) * STEPS)
    journal.check(keys)
    assert len({consumer for _, consumer, _ in journal.events("handled")}) == 3


@pytest.mark.parametrize("language", LANGUAGES)
def test_a_push_consumer_keeps_its_prefetched_keys_when_its_proxy_is_killed(
    site: Site, language: str
) -> None:
    """Its 20 threads need 30 s for what it has prefetched, far longer than a lease."""
    keys = [str(n) for n in range(400)]

    async def fill() -> GrpcLoad:
        load = await set_up(site, Setup(language, False, False, PROXY_KEYS), [], is_spread=False)
        await send(site, keys, range(1))
        return load

    site.servers.start()
    load = asyncio.run(fill())
    journal = Journal(site.folder / "journal", load.client)

    def bodies(name: str) -> Counter[str]:
        of_client = (event["body"] for event in load.client.report.of(name, "ledger"))
        return Counter([*of_client, *(body for *_, body in journal.of_workers(name))])

    load.client.run(f"consume,as=ledger,topic={TOPIC},group=ledger,pause=1.5")
    wait_until(lambda: bodies("handled"), PATIENCE_S, "the first message")
    with worker(site, journal), load.field.kill_proxy():
        wait_until(lambda: len(bodies("handled")) >= 100, PATIENCE_S, "the next mqproxy")
        may_repeat = bodies("handled")  # their acks may be lost
        wait_until(lambda: len(bodies("handled")) == len(keys), PATIENCE_S, "all messages")
        time.sleep(3)  # the client may have prefetched a message twice
    received = bodies("received")
    assert len(load.client.report.of("received", "ledger")) > len(keys) / 2
    assert [body for body in received if received[body] > 1 and body not in may_repeat] == []


@pytest.mark.parametrize("language", LANGUAGES)
def test_a_slow_handler_keeps_its_key_when_its_leader_and_its_proxy_are_killed(
    site: Site, monkeypatch: pytest.MonkeyPatch, language: str
) -> None:
    """With users and TLS. The kills come before the first renewal on schedule."""
    keys, tls = ["a", "b", "c"], secure(site.folder, monkeypatch)
    setup = Setup(language, True, True, {**PROXY_KEYS, **tls})

    async def fill() -> GrpcLoad:
        load = await set_up(site, setup, [], is_spread=False)
        await send(site, keys, range(1))
        return load

    site.servers.start()
    load = asyncio.run(fill())
    journal, report = Journal(site.folder / "journal", load.client), load.client.report
    load.client.run(f"consume,as=ledger,topic={TOPIC},group=ledger,pause={3 * LEASE_S}")
    wait_until(lambda: len(report.of("received", "ledger")) == len(keys), PATIENCE_S, "messages")
    time.sleep(1)
    site.groups["G0"].kill9(site.leader("G0"))
    with load.field.kill_proxy(), worker(site, journal):
        wait_until(lambda: len(report.of("handled", "ledger")) == len(keys), PATIENCE_S, "handlers")
    assert not list(journal.of_workers("received"))
    assert len(report.of("received", "ledger")) == len(keys)

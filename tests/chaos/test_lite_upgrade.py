"""Lite topics of 0.4.0 with unread names accept sends after an upgrade, and after a rollback."""

import asyncio
from collections.abc import Coroutine, Iterator
from itertools import product
from pathlib import Path

import pytest

from ledgermq import Producer, SimpleConsumer
from ledgermq.client.result import MessageQueue
from ledgermq.remoting.bodies.registration import TopicConfig
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import RemotingCommand, request
from tests.interop.conftest import unavailable
from tests.support import cluster
from tests.support.cluster import PythonLauncher
from tests.support.releases import RELEASES, ReleaseLauncher, ReleaseMissingError
from tests.support.requests import topic_request
from tests.support.users import ROOT

from .combined.site import PATIENCE_S, Site, eventually
from .test_keys import secure

pytestmark = pytest.mark.chaos

SINGLE, SPREAD = ("Single", "SingleResized"), ("Spread", "Resized", "Uneven", "Closed", "Deleted")
NAMES = [f"session-{n}" for n in range(8)]


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    secure(tmp_path, monkeypatch)
    monkeypatch.setenv("LEDGERMQ_ACCESS_KEY", ROOT.access_key)
    monkeypatch.setenv("LEDGERMQ_SECRET_KEY", ROOT.secret_key)
    site = Site(tmp_path)
    try:
        site.launcher = ReleaseLauncher(RELEASES[7])
    except ReleaseMissingError as e:
        unavailable(str(e))
    try:
        site.servers.start()
        yield site
    finally:
        site.stop()


def ask(site: Site, group: str, command: RemotingCommand, code: int = 0) -> RemotingCommand:
    reply = site.ask(group, ROOT, command)
    assert reply, f"{group} does not respond"
    assert reply.code == code, reply.remark
    return reply


async def create_topics(site: Site) -> None:
    """Change each group separately, as Java's mqadmin does; 0.4.0 then keeps outdated layouts."""

    def lacks_layout(group: str, topic: str) -> bool:
        reply = ask(site, group, request(RequestCode.GET_TOPIC_CONFIG, {"topic": topic}))
        return not TopicConfig.decode(reply.body).layout

    def outdated_routes() -> list[str]:
        routes = (site.servers.route("Last", server) for server in site.servers.name_servers)
        return [str(route) for route in routes if not route or len(route["queueDatas"]) < 2]

    spread = list(product(site.groups, SPREAD))
    for group, topic in (*product(["G0"], SINGLE), *spread):
        ask(site, group, topic_request(topic, 2, attributes="+message.type=LITE"))
    await eventually("progress", lambda: [one for one in spread if lacks_layout(*one)])
    ask(site, "G0", topic_request("SingleResized", 3))
    ask(site, "G1", topic_request("Uneven", 1))
    ask(site, "G1", topic_request("Closed", 2, perm=4))
    ask(site, "G1", request(RequestCode.DELETE_TOPIC_IN_BROKER, {"topic": "Deleted"}))
    for server in site.servers.name_servers:
        forget = request(RequestCode.DELETE_TOPIC_IN_NAMESRV, {"topic": "Deleted"})
        assert cluster.ask(server.address, forget).code == 0
    ask(site, "G0", topic_request("Deleted", 3))
    for group, topic in product(site.groups, ("Resized", "Last")):
        ask(site, group, topic_request(topic, 3))
    await eventually("progress", outdated_routes)


class Load:
    """Sends rounds of one message for each name of each topic; no name may change its queue."""

    def __init__(self, producer: Producer) -> None:
        self.rounds = 0
        self._producer = producer
        self._queues: dict[tuple[str, str], MessageQueue] = {}

    async def send_round(self) -> None:
        await asyncio.gather(*(self._send(*one) for one in product(SINGLE + SPREAD, NAMES)))
        self.rounds += 1

    async def _send(self, topic: str, name: str) -> None:
        queue = (await self._producer.send(topic, str(self.rounds), key=name)).queue
        assert self._queues.setdefault((topic, name), queue) == queue

    async def during(self, step: Coroutine[None, None, None]) -> None:
        """Send before, during and after a step."""
        await self.send_round()
        task = asyncio.create_task(step)
        while not (await asyncio.wait([task], timeout=1))[0]:
            await self.send_round()
        await task
        await self.send_round()


async def restart_each_node(site: Site, launcher: PythonLauncher) -> None:
    for name, group in site.groups.items():
        group.launcher = launcher
        for node in group.nodes:
            await asyncio.to_thread(group.terminate, node)
            await site.start(name)


async def kill_leader(site: Site) -> None:
    site.groups["G0"].kill9(site.leader("G0"))
    await site.start("G0")


async def read_in_order(site: Site, topic: str, rounds: int) -> None:
    """A message may come twice, because 0.4.0 can store a retry again."""
    counts, where = dict.fromkeys(NAMES, 0), site.servers.name_server
    async with (
        asyncio.timeout(PATIENCE_S),
        SimpleConsumer(f"of{topic}", topic, where, keys=NAMES, start="earliest") as consumer,
    ):
        while min(counts.values()) < rounds:
            for message in await consumer.receive():
                assert counts[message.key] - int(message.body) in {0, 1}, (topic, message.key)
                counts[message.key] = int(message.body) + 1
                await consumer.ack(message)


@pytest.mark.timeout(600)
async def test_unread_names_keep_their_queues_through_upgrade_and_rollback(site: Site) -> None:
    assert site.launcher is not None
    await asyncio.gather(site.add_group(3), site.add_group(1))
    await create_topics(site)
    async with Producer("chat", site.servers.name_server, timeout=PATIENCE_S) as producer:
        load = Load(producer)
        await load.during(restart_each_node(site, PythonLauncher()))
        for topic in SINGLE + SPREAD:
            assert "would overtake" in str(ask(site, "G0", topic_request(topic, 5), 29).remark)
        await load.during(kill_leader(site))
        await load.during(restart_each_node(site, site.launcher))
    await asyncio.gather(*(read_in_order(site, topic, load.rounds) for topic in SINGLE + SPREAD))

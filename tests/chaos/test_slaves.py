"""Two masters with a slave each, with our own client: the guide's steps, and kill -9."""

import asyncio
import signal
from functools import partial
from pathlib import Path

import pytest

from ledgermq import sync
from ledgermq.client.routing import instance
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from tests.chaos.reading import read_queue
from tests.chaos.traffic import Place, collecting, place_of, sending
from tests.support import until, wait_until
from tests.support.cluster import Node, ask
from tests.support.masters import Masters

pytestmark = pytest.mark.chaos

MASTERS = ("broker-a", "broker-b")
NODES = (*MASTERS, "broker-a-s", "broker-b-s")
TOPIC = "TopicTest"


@pytest.fixture(autouse=True)
def quick_routes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let clients refresh their routes every second instead of every 30 s."""
    monkeypatch.setattr(instance, "ROUTE_REFRESH_S", 1.0)


def stored(node: Node) -> dict[Place, str]:
    """Return the id of each message that a broker shows, by its place."""
    name = node.name.removesuffix("-s")
    found: dict[Place, str] = {}
    for queue in range(4):
        ids = read_queue(node.address, TOPIC, queue)
        assert sorted(ids) == list(range(len(ids))), "queue offsets are not dense"
        found |= {Place(name, queue, offset): msg_id for offset, msg_id in ids.items()}
    return found


def read_at(node: Node) -> int:
    """Return how many messages the group of the guide has read, by the offsets at a broker."""
    fields = {"consumerGroup": "guide", "topic": TOPIC}
    asked = [
        request(RequestCode.QUERY_CONSUMER_OFFSET, fields | {"queueId": str(q)}) for q in range(4)
    ]
    return sum(int(ask(node.address, command).ext["offset"]) for command in asked)


def logs(brokers: Masters, name: str) -> list[dict[str, bytes]]:
    """Return the log files of a master and of its slave."""
    folders = [brokers[n].folder / "store" / "commitlog" for n in (name, f"{name}-s")]
    return [{f.name: f.read_bytes().rstrip(b"\0") for f in d.iterdir()} for d in folders]


def test_consumers_get_all_while_a_master_is_away_and_nothing_twice(tmp_path: Path) -> None:
    """Eight messages in two masters, of which one stops: the experiment of the guide."""
    small = {"mappedFileSizeCommitLog": str(8 << 20)}
    with Masters(tmp_path, NODES, conf="2m-2s-async", extra_conf=small) as brokers:
        with sync.Producer("guide", brokers.name_server) as producer:
            sent = [producer.send(TOPIC, f"Hello RocketMQ {i}") for i in range(8)]
            assert {r.queue.broker_name for r in sent} == set(MASTERS)
            wait_until(lambda: len(stored(brokers["broker-a-s"])) == 4, 10, "the slave's topic")
            assert brokers.terminate(brokers["broker-a"]) == 0
            with collecting(brokers.name_server, TOPIC, "guide") as received:
                wait_until(lambda: len(received) >= 8, 10, "all eight without broker-a")
                more = [producer.send(TOPIC, f"without broker-a {i}") for i in range(4)]
                assert {r.queue.broker_name for r in more} == {"broker-b"}
                wait_until(lambda: len(received) >= 12, 10, "what came meanwhile")
                brokers.restart(brokers["broker-a"])

                def send_to_a() -> bool:
                    more.append(producer.send(TOPIC, "back"))
                    return more[-1].queue.broker_name == "broker-a"

                wait_until(send_to_a, 20, "a message to broker-a")
                wait_until(lambda: len(received) >= len(sent + more), 20, "the new messages")
            # The master gets the offsets that were committed at its slave within some seconds. Only
            # another consumer of the group continues at the offsets that the brokers have.
            wait_until(lambda: read_at(brokers["broker-a"]) == 5, 20, "the offsets at broker-a")
            with collecting(brokers.name_server, TOPIC, "guide") as again:
                last = [producer.send(TOPIC, "the end") for _ in range(8)]
                wait_until(lambda: len(again) >= len(last), 20, "the last messages")
        assert sorted(m.msg_id for m in received) == sorted(r.msg_id for r in sent + more)
        assert sorted(m.msg_id for m in again) == sorted(r.msg_id for r in last)


async def test_slaves_have_what_sync_masters_acknowledged_before_their_kill(tmp_path: Path) -> None:
    """After kill -9 of both masters their slaves show each message that got SEND_OK."""
    small = {"mappedFileSizeCommitLog": str(8 << 20)}
    with Masters(tmp_path, NODES, conf="2m-2s-sync", extra_conf=small) as brokers:
        masters = [brokers[name] for name in MASTERS]
        async with sending(brokers.name_server, TOPIC, 10) as sends:
            # Until its slave has connected, a master alone is enough.
            for name in MASTERS:
                slave = brokers[f"{name}-s"]
                await until(partial(stored, slave), 30, "a message at each slave")
            count = len(sends.acked) + 1000
            await until(lambda: len(sends.acked) >= count, 30, "1000 sends")
            for node in masters:
                node.end(signal.SIGKILL)
            for node in masters:
                await asyncio.to_thread(node.wait, 10)
            killed = [r for r in sends.acked if r.status.name == "SEND_OK"]
            found: dict[Place, str] = {}
            for name in MASTERS:
                found |= await asyncio.to_thread(stored, brokers[f"{name}-s"])
            lost = [r for r in killed if found.get(place_of(r)) != r.msg_id]
            print(f"\n{len(killed)} acknowledged, {len(found)} at the slaves")
            assert lost == []
            for node in masters:
                await asyncio.to_thread(brokers.restart, node)
            # The slaves are killed under load, and copy the missing messages after their restart.
            for name in MASTERS:
                slave = brokers[f"{name}-s"]
                await asyncio.to_thread(brokers.kill9, slave)
                await asyncio.to_thread(brokers.restart, slave)
            back = len(sends.acked)
            await until(
                lambda: (
                    {r.status.name for r in sends.acked[back:][-200:]} == {"SEND_OK"}
                    and len(sends.acked) >= back + 1000
                ),
                30,
                "sends that the slaves have",
            )
        for name in MASTERS:
            await until(lambda n=name: len({str(x) for x in logs(brokers, n)}) == 1, 10, "one log")

"""The official Java clients, with their default settings, while leaders are killed or hand over."""

import asyncio
from collections.abc import Callable
from functools import partial
from pathlib import Path

import msgspec
import pytest

from ledgermq import local
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from tests.interop import jvm
from tests.interop.conftest import unavailable
from tests.interop.java_client import DefaultJavaClient, JavaClient, Session
from tests.support import until, wait_until
from tests.support.access import ADMIN, APP, RULES, write_rules
from tests.support.brokers import Brokers
from tests.support.cluster import Cluster, Node, ask
from tests.support.requests import topic_request

pytestmark = [pytest.mark.interop, pytest.mark.chaos]

VERSION = "4.9.5"
TIMES = 5
# Less than the 3 s after which a client gives up a send.
LONGEST_CALL_MS = 2500
# For machines of continuous integration, which may be slow.
GENEROUS_MS = 6000
# A killed leader's connection ends differently when it has one request under way: old clients then
# wait for the answer until the send's timeout.
QUIET = {"quiet": "threads=1"}
# When threads compete for a lost connection, the client itself can forget the sends on it, and they
# fail after 3 s. The driver corrects that race for the busy producer; the quiet one is unchanged.
ALL_PRODUCERS = QUIET | {"busy": "threads=10,async=256,corrected=1"}
IN_FLIGHT = {"quiet": 1, "busy": 10 + 256}
# Position -> body; a position is a queue id and a queue offset.
Messages = dict[tuple[str, str], str]


def _client(version: str, name_server: str, home: Path) -> JavaClient:
    try:
        jvm.driver_classes(version)
    except jvm.JavaMissingError as e:
        unavailable(str(e))
    return DefaultJavaClient(version, name_server, home)


def _messages(file: Path) -> Messages:
    """Read a file of the driver; a message that was delivered again counts once."""
    *whole, _still_written = file.read_text("utf-8").split("\n")
    lines = (line.split("\t") for line in whole)
    return {(queue, offset): body for body, queue, offset in lines}


def _wait_for_good_seconds(session: Session, producers: list[str], count: int) -> None:
    """Wait until each producer has had successful sends in so many more seconds."""

    def good() -> int:
        return min(sum(e["ok"] > 0 for e in session.report.of("second", p)) for p in producers)

    start = good()
    session.until(lambda: good() >= start + count, count + 60, f"{count} s with successful sends")


def _log_end(node: Node) -> int:
    reply = ask(node.address, request(RequestCode.GET_BROKER_RUNTIME_INFO))
    return int(msgspec.json.decode(reply.body)["table"]["commitLogMaxOffset"])


def _reaches(node: Node, end: int) -> bool:
    return _log_end(node) >= end


@pytest.mark.parametrize(
    ("version", "producers", "seconds_down", "longest_ms"),
    [
        pytest.param("4.9.5", QUIET, [1], GENEROUS_MS, marks=pytest.mark.smoke),
        ("4.9.5", ALL_PRODUCERS, [1, 1, 40, 1, 1], LONGEST_CALL_MS),
        ("5.3.3", ALL_PRODUCERS, [1, 1, 40, 1, 1], LONGEST_CALL_MS),
        ("5.5.0", ALL_PRODUCERS, [1, 1], LONGEST_CALL_MS),
    ],
    ids=["4.9.5-once", "4.9.5", "5.3.3", "5.5.0"],
)
def test_clients_do_not_notice_killed_leaders(
    jdk: None,
    tmp_path: Path,
    version: str,
    producers: dict[str, str],
    seconds_down: list[int],
    longest_ms: int,
) -> None:
    with Cluster(tmp_path) as cluster:
        client = _client(version, cluster.name_server, tmp_path)
        check_killed_leaders(cluster, client, producers, seconds_down, longest_ms)


@pytest.mark.parametrize("version", ["4.9.5", "5.5.0"])
def test_clients_with_keys_do_not_notice_a_killed_leader(
    jdk: None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, version: str
) -> None:
    """The same with accounts at name servers and brokers."""
    write_rules(tmp_path / "conf", RULES.replace("Orders", "Loop").replace("orders=", "Reader="))
    monkeypatch.setenv("ROCKETMQ_HOME", str(tmp_path))
    monkeypatch.setenv("LEDGERMQ_ACCESS_KEY", ADMIN.access_key)
    monkeypatch.setenv("LEDGERMQ_SECRET_KEY", ADMIN.secret_key)
    with Cluster(tmp_path, extra_conf={"aclEnable": "true"}) as cluster:
        client = _client(version, cluster.name_server, tmp_path)
        client.keys = APP
        check_killed_leaders(cluster, client, QUIET, [1], GENEROUS_MS)


def check_killed_leaders(
    cluster: Cluster,
    client: JavaClient,
    producers: dict[str, str],
    seconds_down: list[int],
    longest_ms: int,
) -> None:
    """No send fails or takes long, and all that was acknowledged is stored and consumed."""
    consumed = cluster.folder / "consumed.txt"
    ask(cluster.leader().address, topic_request("Loop", queues=4))
    wait_until(lambda: cluster.route("Loop"), 10, "a route")
    with client.session() as session:
        session.begin(f"consume,topic=Loop,group=Reader,count=0,poll=30000,file={consumed}")
        _begin(session, producers, cluster.folder)
        # The first calls of a new client are slow on a busy machine.
        warm = {name: len(session.report.of("second", name)) for name in producers}
        for seconds in seconds_down:
            killed = wait_until(cluster.leader, 30, "a leader")
            cluster.kill9(killed)
            _wait_for_good_seconds(session, list(producers), seconds)
            cluster.restart(killed)
            # Until it has caught up, the group cannot lose another node.
            end = _log_end(cluster.leader())
            wait_until(partial(_reaches, killed, end), 60, "the log to be complete")
        print("forgotten connections:", len(session.report.of("forgotten", "busy")))
        _end(session, producers)
        for name, first in warm.items():
            later = session.report.of("second", name)[first:]
            assert max(second["longestMs"] for second in later) < longest_ms
        sent = {}
        for name in producers:
            sent |= _messages(cluster.folder / f"{name}.txt")
        session.until(lambda: sent.keys() <= _messages(consumed).keys(), 90, "all messages")
        session.end("consume")
    stored = _messages(consumed)
    assert sorted(sent.items() - stored.items())[:10] == []
    # The client's own retry is stored again: at each kill, at most the sends that were in flight.
    copies = [body for _, body in stored.items() - sent.items()]
    assert set(copies) <= set(sent.values())
    assert len(copies) <= len(seconds_down) * sum(IN_FLIGHT[name] for name in producers)


def _begin(session: Session, producers: dict[str, str], folder: Path) -> None:
    for name, options in producers.items():
        session.begin(f"loop,as={name},topic=Loop,{options},file={folder / name}.txt")
    _wait_for_good_seconds(session, list(producers), 2)


def _end(session: Session, producers: dict[str, str]) -> None:
    """Stop the producers; none of their sends may have failed."""
    for name in producers:
        session.end(name)
        errors = [e["error"] for e in session.report.of("error", name)]
        seconds = enumerate(session.report.of("second", name))
        assert (errors, [(n, s["failed"]) for n, s in seconds if s["failed"]]) == ([], []), name


@pytest.mark.parametrize("group_address", ["1", "0"], ids=["group-address", "write-aliases"])
@pytest.mark.parametrize("version", ["4.9.5", "5.5.0"])
def test_no_send_fails_while_all_nodes_are_restarted(
    jdk: None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, version: str, group_address: str
) -> None:
    """`ledgermq restart` for each node, all within the 30 s for which a client keeps a route."""
    monkeypatch.setenv("GROUP_ADDRESS", group_address)
    producers = QUIET | {"steady": "threads=4,pause=5,async=16"}
    with local.Cluster(local.on_free_ports(tmp_path / "cluster")) as cluster:
        client = _client(version, cluster.settings.name_server, tmp_path)
        nodes = [node for node in cluster.nodes if node.group]
        ask(f"127.0.0.1:{cluster.leader().port}", topic_request("Loop", queues=4))
        with client.session() as session:
            _begin(session, producers, tmp_path)
            for node in nodes * 2:
                assert cluster.restart(node)
            _end(session, producers)


async def test_no_send_fails_when_leaders_hand_over_and_stop(jdk: None, tmp_path: Path) -> None:
    """Until the client asks for the route again, followers forward."""
    acked = tmp_path / "acked.txt"

    def grows(by: int) -> Callable[[], bool]:
        start = _count(acked)
        return lambda: _count(acked) >= start + by

    async with Brokers(tmp_path, nodes=3, name_servers=1) as group:
        await group.create_topic("Loop", queues=4)
        client = _client(VERSION, group.apps["n0"].config.namesrv_addr[0], tmp_path)
        with client.session() as session:
            session.begin(f"loop,topic=Loop,threads=4,async=16,pause=2,file={acked}")
            await until(grows(200), 60, "the first sends")
            for _ in range(TIMES):
                leader = await group.leader()
                leader.log.transfer()
                await group.leader(other_than=leader)
                await until(grows(200), 60, "200 sends through the next leader")
            leader = await group.leader()
            await group.stop(leader.config.dleger_self_id)
            await until(grows(200), 60, "200 sends after the stop")
            await asyncio.to_thread(session.end, "loop")
    assert not session.report.of("error", "loop")
    assert sum(s["failed"] for s in session.report.of("second", "loop")) == 0


def _count(file: Path) -> int:
    return len(file.read_bytes().splitlines()) if file.exists() else 0

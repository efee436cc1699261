"""Wrong arguments, limits, full disks, other stores, and strangers."""

import asyncio
import errno
import functools
import re
import tarfile
from pathlib import Path

import pytest

from ledgermq.dledger import (
    DiskFull,
    Node,
    NodeStopped,
    Tls,
    Unavailable,
    UsageError,
    snapshot_transfer,
)
from ledgermq.dledger.embedded import proposals
from tests.support import until
from tests.support.certificates import Authority

from .nodes import SMALL_FILES, Nodes, Sum, fill, new_address

GOLDEN = Path(__file__).parents[3] / "golden" / "data"


def fill_disk(disk):
    """The small state files are written in place, and need no room."""
    disk.fail("pwrite", errno.ENOSPC, path="/data/")


class Asynchronous(Sum):
    async def apply(self, entry):
        return entry


class Decorated(Sum):
    """Its `restore` would return a coroutine, and leave the state empty."""

    @functools.wraps(Asynchronous.apply)
    def restore(self, data):
        return Asynchronous.apply(self, data)


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ({"name": "x"}, "this one included"),
        ({"peers": ["a"]}, "Pass a dict"),
        ({"peers": {"a": "localhost"}}, "the address of a holds 'localhost', not host:port"),
        ({"peers": {"a": "0.0.0.0:1"}}, "cannot reach a at '0.0.0.0'"),
        ({"peers": {"a": "[::1]:1", "b;": "[::1]:2"}}, "'b;' is no name"),
        ({"peers": {"a": "[::1]:1", "b": "[::1]:1"}}, "the same address"),
        ({"peers": {"a": "[::1]:1", "b": "192.0.2.1:1"}}, "with secret_file or tls"),
        ({"listen_host": "0.0.0.0"}, "with secret_file or tls"),
        ({"folder": None}, "folder is None"),
        ({"folder": __file__}, "is a file"),
        ({"secret_file": "missing"}, "openssl rand"),
        ({"tls": True}, r"Pass Tls\("),
        ({"tls": Tls(cert_file="x", key_file="x", ca_file="x")}, "^cert_file: .* cannot be read"),
        ({"machine": {}}, "needs the method apply"),
        ({"machine": Sum}, "Pass an object"),
        ({"machine": Asynchronous()}, "without async"),
        ({"machine": Decorated()}, "restore, without async"),
        ({"election_timeout": 1000}, "seconds from 0.1 to 60"),
        ({"file_bytes": 1e6}, "a whole number"),
        ({"snapshot_every": 0}, "snapshot_every is 0"),
        ({"recover": "yes"}, "False, True or 'force'"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_wrong_argument_is_refused(tmp_path, arguments, text):
    with pytest.raises(UsageError, match=text):
        Node(**{"name": "a", "peers": {"a": "127.0.0.1:1"}, "folder": tmp_path} | arguments)


async def test_wrong_call_is_refused_and_stores_nothing(tmp_path, monkeypatch):
    node = Node("a", {"a": new_address()}, tmp_path)
    with pytest.raises(NodeStopped, match="async with"):
        await node.append(b"")
    async with node:
        for call, text in (
            (node.append(bytes((4 << 20) + 1)), "4194305 bytes, and the limit is 4194304"),
            (node.append("text"), "bytes, not str"),
            (node.append(b"", timeout=None), "timeout is None"),
            (node.append(b"", token="1"), "token is '1'"),
            (node.submit(b""), "has no machine"),
            (anext(node.entries(-1)), "start is -1"),
            (node.add_member("b", "192.0.2.1:1"), "with secret_file or tls"),
            (asyncio.to_thread(asyncio.run, node.sync()), "another event loop"),
            (node.__aenter__(), "only once"),
        ):
            with pytest.raises(UsageError, match=text):
                await call
        monkeypatch.setattr(proposals, "MAX_OPEN_BYTES", proposals.CALL_BYTES + 1)
        _, second = await asyncio.gather(*map(node.append, (b"1", b"2")), return_exceptions=True)
        assert isinstance(second, Unavailable)
        assert [entry.data async for entry in node.entries()] == [b"1"]
        with pytest.raises(UsageError, match="cannot lose its last member"):
            await node.remove_member("a")
        with pytest.raises(UsageError, match="None is no name of a node"):
            await node.remove_member(None)
    with pytest.raises(NodeStopped, match="the node a is closed"):
        await node.append(b"")


@pytest.mark.thorough
async def test_store_or_port_of_another_node_is_refused(tmp_path):
    async with Nodes(tmp_path, names="a") as nodes:
        with pytest.raises(NodeStopped, match=r"in use by another process.* a folder of its own"):
            await Node("a", nodes.peers, tmp_path / "a").__aenter__()
        with pytest.raises(NodeStopped, match=f"cannot listen on {nodes.peers['a']}"):
            await Node("a", nodes.peers, tmp_path / "other").__aenter__()
    with pytest.raises(NodeStopped, match="created with name=a, this node is configured with b"):
        await Node("b", {"b": new_address()}, tmp_path / "a").__aenter__()
    with pytest.raises(NodeStopped, match="created with file_bytes=67108864"):
        await nodes.open("a", **SMALL_FILES)
    (tmp_path / "a" / "node-1").rename(tmp_path / "a" / "node-2")
    with pytest.raises(NodeStopped, match="has a newer format"):
        await nodes.open("a")


async def test_store_of_a_broker_is_refused_and_stays_as_it_is(tmp_path):
    with tarfile.open(min((GOLDEN / "releases").iterdir())) as archive:
        archive.extractall(tmp_path)
    before, log = sorted(tmp_path.rglob("*")), next(tmp_path.rglob("identity.json")).parent
    for folder in (log, log.parent):
        with pytest.raises(NodeStopped, match=re.escape(str(folder)) + ".* a broker's store"):
            await Node("n0", {"n0": new_address()}, folder).__aenter__()
    assert sorted(tmp_path.rglob("*")) == before


@pytest.mark.thorough
async def test_snapshot_over_the_limit_is_refused_and_the_log_stays(tmp_path, monkeypatch):
    monkeypatch.setattr(snapshot_transfer, "MAX_SNAPSHOT_BYTES", 1000)
    async with Nodes(tmp_path, names="a", **SMALL_FILES) as nodes:
        node, state = nodes["a"], nodes.states["a"]
        state.snapshot = lambda: bytes(1000)
        await asyncio.gather(*(node.append(b"1".ljust(500)) for _ in range(300)))
        (problem,) = await until(lambda: node.status().problems)
        assert re.match(r"the snapshot of entry \d+ has 1\d+ bytes, and the limit is 1000", problem)
        assert not list((tmp_path / "a" / "snapshot").iterdir())
        del state.snapshot
        assert 300 + await fill(node) == state.total
        assert node.status().problems == ()


@pytest.mark.thorough
async def test_full_disk_of_the_leader_refuses_a_call_and_another_node_leads(tmp_path):
    async with Nodes(tmp_path) as nodes:
        leader, one, _ = await nodes.roles()
        fill_disk(nodes.disks[leader])
        with pytest.raises(DiskFull, match=f"the disk of the leader {leader} is full"):
            await nodes[one].submit(b"100")
        assert await nodes[one].submit(b"1") == 1
        with pytest.raises(DiskFull, match=f"{tmp_path / leader}.*no room left"):
            await nodes[leader].submit(b"100")
        assert "no room left" in str(nodes[leader].status().problems)
        nodes.disks[leader].repair()
        await nodes.roles()
        assert await nodes[leader].submit(b"1") == 2


@pytest.mark.thorough
@pytest.mark.parametrize("names", ["a", "abc"])
async def test_group_with_only_full_disks_refuses_calls_until_there_is_room(tmp_path, names):
    async with Nodes(tmp_path, names=names) as nodes:
        node = nodes[(await nodes.roles())[-1]]
        for disk in nodes.disks.values():
            fill_disk(disk)
        for _ in range(3):
            with pytest.raises(DiskFull):
                await node.submit(b"100")
        for disk in nodes.disks.values():
            disk.repair()
        await nodes.roles()
        assert await node.submit(b"1") == 1


@pytest.mark.thorough
async def test_idle_node_saves_its_snapshot_when_the_disk_has_room_again(tmp_path):
    async with Nodes(tmp_path, names="a", **SMALL_FILES) as nodes:
        node = nodes["a"]
        nodes.disks["a"].fail("pwrite", errno.ENOSPC, path="/snapshot/")
        await asyncio.gather(*(node.append(b"1") for _ in range(50)))
        await until(lambda: node.status().problems)
        nodes.disks["a"].repair()
        await until(lambda: not node.status().problems)


async def test_removal_without_room_for_the_first_snapshot_stops_no_node(tmp_path):
    async with Nodes(tmp_path, machine=None, names="a") as nodes:
        node = nodes["a"]
        nodes.disks["a"].fail("pwrite", errno.ENOSPC, path="/snapshot/")
        await node.remove_before(await node.append(b""))
        await until(lambda: node.status().problems)
        await node.sync()


async def test_removal_frees_files_on_a_disk_without_room_for_a_snapshot(tmp_path):
    async with Nodes(tmp_path, machine=None, names="a", **SMALL_FILES) as nodes:
        node = nodes["a"]
        await asyncio.gather(*(node.append(bytes(30_000)) for _ in range(8)))
        await until(lambda: node._replica.server.snapshots.newest)
        first = min((tmp_path / "a" / "data").iterdir())
        nodes.disks["a"].fail("pwrite", errno.ENOSPC, path="/snapshot/")
        await node.append(b"")
        await node.remove_before(await node.append(b""))
        await until(lambda: not first.exists())


@pytest.mark.thorough
async def test_node_with_another_secret_is_refused(tmp_path, caplog):
    for name in ("right", "wrong"):
        (tmp_path / name).write_text(name * 8)
    async with Nodes(tmp_path, secret_file=tmp_path / "right") as nodes:
        await nodes["c"].close()
        stranger = await nodes.open("c", secret_file=tmp_path / "wrong")
        await until(lambda: "Make secret_file equal" in caplog.text)
        with pytest.raises(Unavailable):
            await stranger.submit(b"100", timeout=0.1)
        assert await nodes["a"].submit(b"1") == 1


@pytest.mark.parametrize(
    "kind",
    [
        "no TLS",
        *(pytest.param(k, marks=pytest.mark.thorough) for k in ("another CA", "another host")),
    ],
)
async def test_tls_admits_only_nodes_with_a_certificate_for_their_host(tmp_path, caplog, kind):
    def files(ca, name, **more):
        path = ca.issue(name, **more)
        return Tls(cert_file=path, key_file=path.with_suffix(".key"), ca_file=tmp_path / "ca.pem")

    ca = Authority(tmp_path)
    other, text = {
        "another CA": (files(Authority(tmp_path, "other"), "x"), "trusts (ca_file)"),
        "another host": (files(ca, "y", hosts=("elsewhere",)), "no certificate for its host"),
        "no TLS": (None, "Open all nodes with tls"),
    }[kind]
    async with Nodes(tmp_path, tls=files(ca, "node")) as nodes:
        await nodes["c"].close()
        stranger = await nodes.open("c", tls=other)
        await until(lambda: text in caplog.text)
        with pytest.raises(Unavailable):
            await stranger.submit(b"100", timeout=0.1)
        assert await nodes["a"].submit(b"1") == 1

"""Starts the servers of a count, each in a loop of the world. Its namespace has all ports."""

import asyncio
from pathlib import Path
from typing import Any

from ledgermq.broker.app import BrokerApp
from ledgermq.broker.config import load
from ledgermq.dledger import Node
from ledgermq.namesrv import config as names_config
from ledgermq.namesrv.app import NamesrvApp
from ledgermq.proxy import config as proxy_config
from ledgermq.proxy.app import ProxyApp

from .world import Loop, World

HOST, GRPC_PORT = "127.0.0.1", 29871


def start_group(world: World) -> str:
    """Start a name server, a broker group and mqproxy; return the name server's address."""
    names = _start_name_server(world, 29876)
    peers = ";".join(f"n{i}-{HOST}:{29880 + i}" for i in range(3))
    keys = {"enableDLegerCommitLog": "true", "dLegerGroup": "a", "dLegerPeers": peers}
    loops = [world.loop("followers") for _ in range(3)]
    brokers = [
        _start_broker(world, loop, names, 29885 + 3 * i, dLegerSelfId=f"n{i}", **keys)
        for i, loop in enumerate(loops)
    ]
    world.run(loops[0], asyncio.sleep(5))
    (leader,) = (loop for loop, broker in zip(loops, brokers, strict=True) if broker.node.ready)
    leader.role = "leader"
    file = _write(world, "proxy", grpcServerPort=GRPC_PORT, namesrvAddr=names)
    config = proxy_config.read_config(file, {}).config
    world.run(world.loop("proxy"), _started(ProxyApp, config))
    return names


def start_master(world: World) -> str:
    """Start a name server and a standalone master; return the name server's address."""
    names, loop = _start_name_server(world, 29877), world.loop("leader")
    _start_broker(world, loop, names, 29905)
    world.run(loop, asyncio.sleep(5))
    return names


class _Machine:
    def apply(self, *_: object) -> int:
        return 1

    def snapshot(self) -> bytes:
        return b""

    def restore(self, *_: object) -> None:
        """There is no state."""


def start_library(world: World) -> tuple[Loop, Node]:
    """Start three nodes of the Raft library; return the leader with its loop."""
    peers = {f"l{i}": f"{HOST}:{29895 + i}" for i in range(3)}
    loops = {name: world.loop("followers") for name in peers}

    async def start(name: str) -> Node:
        return await Node(name, peers, world.folder / name, _Machine()).__aenter__()

    async def leader() -> str:
        await asyncio.sleep(3)
        return str(nodes["l0"].result().status().leader)

    nodes = {name: loop.create_task(start(name)) for name, loop in loops.items()}
    name = world.run(loops["l0"], leader())
    loops[name].role = "leader"
    return loops[name], nodes[name].result()


def _start_name_server(world: World, port: int) -> str:
    config = names_config.read_config(_write(world, f"names{port}", listenPort=port)).config
    world.run(world.loop("other"), _started(NamesrvApp, config))
    return f"{HOST}:{port}"


def _start_broker(world: World, loop: Loop, names: str, port: int, **keys: str) -> Any:
    file = _write(
        world, f"broker{port}", brokerName="a", brokerIP1=HOST, listenPort=port, namesrvAddr=names,
        storePathRootDir=world.folder / f"store{port}", flushDiskType="SYNC_FLUSH",
        diskSpaceEnoughFreeBytes=1 << 30, **keys,
    )  # fmt: skip
    return world.run(loop, _started(BrokerApp, load.read_config(file, {}, {}).config))


def _write(world: World, name: str, **keys: object) -> Path:
    file = world.folder / f"{name}.conf"
    file.write_text("".join(f"{k}={v}\n" for k, v in (keys | {"bindAddress": HOST}).items()))
    return file


# Keeps the servers alive.
_running: list[object] = []


async def _started(kind: Any, config: object) -> Any:
    _running.append(app := kind(config))
    await app.start()
    return app

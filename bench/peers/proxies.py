"""Proxies for gRPC clients, by default in front of a compiled group of ledgermq."""

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from bench.programs import ROOT, python
from tests.interop import jvm
from tests.interop.proxy import class_path, java_proxy
from tests.support.ports import reserve_port

from . import HOST, Processes, listens, ours
from .java import VERSION_5, fetch

_START_TIMEOUT_S = 30.0


@contextmanager
def mqproxy(folder: Path, checkout: Path) -> Iterator[ours.RemotingPeer]:
    """Run ledgermq's."""
    with compiled_group(folder, checkout) as peer:
        proxy = peer.cluster.add_proxy()
        peer.proxy_address, peer.proxy_pid = proxy.address, proxy.pid
        yield peer


def fetch_java() -> None:
    """Fetch the jars of RocketMQ's proxy and of its brokers, unless the cache has them."""
    class_path()
    fetch(VERSION_5)


@contextmanager
def java(folder: Path, brokers: ours.RemotingPeer | None = None) -> Iterator[ours.RemotingPeer]:
    """Run RocketMQ's, with a heap of 384 MiB."""
    with (
        brokers or compiled_group(folder) as peer,
        java_proxy(peer.cluster, folder / "java-proxy", jvm.MODULE_FLAGS) as proxy,
    ):
        peer.proxy_address, peer.proxy_pid = proxy
        yield peer


@contextmanager
def floor(folder: Path) -> Iterator[ours.RemotingPeer]:
    """Run `proxy_floor.py`."""
    processes, port, log = Processes("proxy floor"), reserve_port(), folder / "proxy.log"
    with compiled_group(folder) as peer:
        argv = python("bench.peers.proxy_floor", str(port), peer.leader_address())
        processes.start("proxy", argv, log, os.environ | {"PYTHONPATH": str(ROOT)})
        processes.wait_until(lambda: listens(port), _START_TIMEOUT_S)
        peer.proxy_address, peer.proxy_pid = f"{HOST}:{port}", processes.running["proxy"]
        try:
            yield peer
        finally:
            processes.close(sys.exception())


def compiled_group(folder: Path, checkout: Path = ROOT) -> ours.RemotingPeer:
    """Return a broker group without a proxy."""
    return ours.group(folder, launcher=ours.InstalledLauncher(checkout, pure=False))

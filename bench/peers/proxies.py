"""Proxies for gRPC clients in front of a compiled group of ledgermq."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from bench.programs import ROOT
from bench.tools import ROCKETMQ_VERSION
from tests.interop import jvm
from tests.interop.proxy import java_proxy

from . import ours


@contextmanager
def mqproxy(folder: Path, checkout: Path) -> Iterator[ours.RemotingPeer]:
    """Run ledgermq's."""
    with compiled_group(folder, checkout) as peer:
        proxy = peer.cluster.add_proxy()
        peer.proxy_address, peer.proxy_pid = proxy.address, proxy.pid
        yield peer


@contextmanager
def java(folder: Path) -> Iterator[ours.RemotingPeer]:
    """Run RocketMQ's, with a heap of 384 MiB."""
    with (
        compiled_group(folder) as peer,
        java_proxy(
            peer.cluster, folder / "java-proxy", jvm.MODULE_FLAGS, ROCKETMQ_VERSION
        ) as proxy,
    ):
        peer.proxy_address, peer.proxy_pid = proxy
        yield peer


def compiled_group(folder: Path, checkout: Path = ROOT) -> ours.RemotingPeer:
    """Return a broker group without a proxy."""
    return ours.group(folder, launcher=ours.InstalledLauncher(checkout, pure=False))

"""Hosts of the test's own, made of Linux network namespaces that one switch connects.

    with Hosts("n0", "n1", "client") as hosts, hosts.inside("client"):
        hosts.silence("n0")   # its packets vanish, no connection is closed

Nothing leaves the machine: the switch is a bridge in a namespace without other interfaces.
"""

import ctypes
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Self

import pytest

from tests.support.cluster import Cluster, Node, PythonLauncher
from tests.support.ports import separate_blocks

_NETWORK = "10.77.0"
_CLONE_NEWNET = 0x40000000


def _ip(*words: str) -> None:
    subprocess.run(["ip", *words], check=True, capture_output=True)


def _can_make_hosts() -> bool:
    if sys.platform != "linux" or os.geteuid() or shutil.which("ip") is None:
        return False
    tried = f"ledgermq-try-{os.getpid()}"
    try:
        _ip("netns", "add", tried)
        _ip("-n", tried, "link", "add", "name", "br0", "type", "bridge")
    except subprocess.CalledProcessError:
        return False
    finally:
        subprocess.run(["ip", "netns", "del", tried], check=False, capture_output=True)
    return True


class Hosts:
    """A switch and hosts with the addresses 10.77.0.1, 10.77.0.2, …

    Entering it skips the test if the system or the user's rights do not allow it.
    """

    def __init__(self, *names: str) -> None:
        self.addresses = {name: f"{_NETWORK}.{i}" for i, name in enumerate(names, 1)}
        self._prefix = f"ledgermq-{os.getpid()}"
        self._switch = self.namespace("switch")

    def namespace(self, name: str) -> str:
        """The namespace of a host."""
        return f"{self._prefix}-{name}"

    def command(self, name: str, *words: str) -> list[str]:
        """Return the command line that runs a program on a host."""
        return ["ip", "netns", "exec", self.namespace(name), *words]

    def name_of(self, node: Node) -> str:
        """The name of a node's host."""
        return next(name for name, address in self.addresses.items() if address == node.host)

    def __enter__(self) -> Self:
        if not _can_make_hosts():
            pytest.skip("needs Linux network namespaces and the right to make them")
        try:
            _ip("netns", "add", self._switch)
            _ip("-n", self._switch, "link", "add", "name", "br0", "type", "bridge")
            _ip("-n", self._switch, "link", "set", "br0", "up")
            for name in self.addresses:
                self._add(name)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        for name in ("switch", *self.addresses):
            subprocess.run(
                ["ip", "netns", "del", self.namespace(name)], check=False, capture_output=True
            )

    def add(self, name: str) -> str:
        """Connect one more host; return its address."""
        self.addresses[name] = f"{_NETWORK}.{len(self.addresses) + 1}"
        self._add(name)
        return self.addresses[name]

    def _add(self, name: str) -> None:
        host = self.namespace(name)
        _ip("netns", "add", host)
        peer = ("peer", "name", name, "netns", self._switch)
        _ip("-n", host, "link", "add", "name", "eth0", "type", "veth", *peer)
        _ip("-n", host, "link", "set", "lo", "up")
        self.set_address(name, self.addresses[name])
        _ip("-n", self._switch, "link", "set", name, "master", "br0")
        _ip("-n", self._switch, "link", "set", name, "up")

    def set_address(self, name: str, address: str) -> None:
        """Replace the address of a host."""
        self.addresses[name] = address
        _ip("-n", self.namespace(name), "address", "flush", "dev", "eth0")
        _ip("-n", self.namespace(name), "address", "add", f"{address}/24", "dev", "eth0")
        _ip("-n", self.namespace(name), "link", "set", "eth0", "up")

    def silence(self, name: str) -> None:
        """Lose all packets from and to a host."""
        _ip("-n", self._switch, "link", "set", name, "nomaster")

    def restore(self, name: str) -> None:
        """End `silence`."""
        _ip("-n", self._switch, "link", "set", name, "master", "br0")

    @contextmanager
    def inside(self, name: str) -> Iterator[None]:
        """Open the sockets of this thread, and of threads that it starts, on a host."""
        with Path("/proc/self/ns/net").open() as home, separate_blocks():
            try:
                with Path("/run/netns", self.namespace(name)).open() as host:
                    _enter(host.fileno())
                yield
            finally:
                _enter(home.fileno())


def _enter(namespace: int) -> None:
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.setns(namespace, _CLONE_NEWNET):
        raise OSError(ctypes.get_errno(), "setns")


class HostLauncher(PythonLauncher):
    """Starts each node on its host; at the end it kills them, as a silent one would not stop."""

    stop_grace_s = 0.0

    def __init__(self, hosts: Hosts) -> None:
        self._hosts = hosts

    def argv(self, node: Node) -> list[str]:
        """Command line of the node."""
        return self._hosts.command(self._hosts.name_of(node), *super().argv(node))


def spread[AnyCluster: Cluster](cluster: AnyCluster, hosts: Hosts) -> AnyCluster:
    """Place the first broker and the first name server on the first host, and so on."""
    cluster.launcher = HostLauncher(hosts)
    for nodes in (cluster.nodes, cluster.name_servers):
        for node, address in zip(nodes, hosts.addresses.values(), strict=False):
            node.host = address
    for node in cluster.nodes:
        if "-n" in node.options:
            node.options = ("-n", cluster.name_server)
    return cluster

"""A broker group on hosts of its own, with a floating IP or HAProxy as its group address."""

import shlex
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.cluster import ROOT, Cluster
from tests.support.hosts import Hosts, spread

MQADDRESS = (sys.executable, "-m", "ledgermq.broker.address.mqaddress")
FLOATING_IP = "10.77.0.100"
PORT = 10911
BROKER_HOSTS = ("h0", "h1", "h2")


def group_on(hosts: Hosts, folder: Path, conf: dict[str, str]) -> Cluster:
    """Return a stopped group on the first three hosts; its name server is on the host `client`."""
    cluster = spread(Cluster(folder, extra_conf=conf), hosts)
    cluster.name_servers[0].host = hosts.addresses["client"]
    for node in cluster.nodes:
        node.port = PORT
    return cluster


def floating_ip_keys() -> dict[str, str]:
    """Return the broker keys of docs/by-hand.md for a floating IP."""
    return {
        "groupAddress": f"{FLOATING_IP}:{PORT}",
        "groupAddressCommand": shlex.join([*MQADDRESS, "ip", FLOATING_IP]),
    }


def mqaddress(hosts: Hosts, name: str, *words: str) -> subprocess.CompletedProcess[str]:
    """Run `mqaddress` on a host."""
    command = hosts.command(name, *MQADDRESS, *words)
    return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)


def holders(hosts: Hosts, ip: str = FLOATING_IP) -> list[str]:
    """Return the hosts that have an address."""
    return [
        name
        for name in hosts.addresses
        if subprocess.check_output(hosts.command(name, "ip", "address", "show", "to", ip))
    ]


@contextmanager
def haproxy(hosts: Hosts, folder: Path) -> Iterator[dict[str, str]]:
    """Run the shipped file on the host `balancer`; yield the broker keys for it."""
    if not shutil.which("haproxy"):
        pytest.skip("needs haproxy")
    text = (ROOT / "deploy/haproxy.cfg").read_text()
    for number, name in enumerate(BROKER_HOSTS, 11):
        text = text.replace(f"192.168.0.{number}", hosts.addresses[name])
    file = folder / "haproxy.cfg"
    file.write_text(text)
    address = hosts.addresses["balancer"]
    with subprocess.Popen(hosts.command("balancer", "haproxy", "-db", "-f", str(file))) as process:
        try:
            yield {"groupAddress": f"{address}:30911", "proxyProtocolTrustedAddresses": address}
        finally:
            process.kill()


def accepts(host: str, port: int) -> bool:
    """Return whether a connection can be opened."""
    try:
        socket.create_connection((host, port), 1).close()
    except OSError:
        return False
    return True

"""`mqaddress ip` on hosts in network namespaces."""

import json
import socket
import subprocess

import pytest

from ledgermq.broker.address.mqaddress.floating_ip import LIFETIME_S
from tests.support import wait_until
from tests.support.group_address import FLOATING_IP, MQADDRESS, accepts, holders, mqaddress
from tests.support.hosts import Hosts

pytestmark = pytest.mark.slow

FLOATING_IPV6 = "fd77::100"


def ip(hosts, name, line):
    shown = subprocess.check_output(hosts.command(name, "ip", "-json", *line.split()))
    return json.loads(shown or "[]")


@pytest.fixture
def hosts():
    with Hosts("h0", "h1", "client") as made, made.inside("client"):
        yield made


def succeeds(hosts, name, *words):
    done = mqaddress(hosts, name, "ip", *words)
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")


@pytest.mark.parametrize("address", [FLOATING_IP, FLOATING_IPV6])
def test_neighbours_learn_the_new_holder_without_asking(hosts, address):
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    if family == socket.AF_INET6:
        for number, name in enumerate(hosts.addresses, 1):
            ip(hosts, name, f"address add fd77::{number}/64 dev eth0 nodad")
    with hosts.inside("h0"):
        listener = socket.create_server(("", 7000), family=family)
    with listener:
        succeeds(hosts, "h0", address, "up")
        wait_until(lambda: accepts(address, 7000), what="a connection")
    for _ in range(2):
        succeeds(hosts, "h0", address, "down")
        succeeds(hosts, "h1", address, "up")
    assert holders(hosts, address) == ["h1"]
    mac = ip(hosts, "h1", "link show eth0")[0]["address"]
    wait_until(lambda: ip(hosts, "client", f"neighbour show {address}")[0].get("lladdr") == mac, 10)

    [held] = filter(None, ip(hosts, "h1", f"address show to {address}")[0]["addr_info"])
    assert held["valid_life_time"] <= LIFETIME_S
    # The holder's own connections must survive the loss of the address.
    neighbour = "fd77::101" if family == socket.AF_INET6 else hosts.addresses["client"]
    assert ip(hosts, "h1", f"route get {neighbour}")[0]["prefsrc"] != address


@pytest.mark.parametrize("action", ["up", "down"])
def test_rejects_the_machines_own_address(hosts, action):
    ip(hosts, "h0", "address add 10.78.0.1/32 dev eth0")
    for own in (hosts.addresses["h0"], "10.78.0.1"):
        done = mqaddress(hosts, "h0", "ip", own, action)
        assert done.returncode == 1
        assert f"{own} is this machine's own address" in done.stderr
        assert holders(hosts, own) == ["h0"]


def test_address_of_another_subnet_needs_a_device(hosts):
    done = mqaddress(hosts, "h0", "ip", "10.78.0.1", "up")
    assert "no interface is in the subnet of 10.78.0.1" in done.stderr
    done = mqaddress(hosts, "h0", "ip", "10.78.0.1", "--device", "eth7", "up")
    assert "cannot take 10.78.0.1: No such device" in done.stderr
    assert not holders(hosts, "10.78.0.1")
    for device in ("eth0", "lo"):
        succeeds(hosts, "h0", "10.78.0.1", "--device", device, "up")
        assert holders(hosts, "10.78.0.1") == ["h0"]
        succeeds(hosts, "h0", "10.78.0.1", "down")
        assert not holders(hosts, "10.78.0.1")


@pytest.mark.parametrize("capability", ["net_admin", "net_raw"])
def test_missing_capability_is_named_and_changes_nothing(hosts, capability):
    without = ("setpriv", f"--bounding-set=-{capability}", f"--inh-caps=-{capability}")
    command = hosts.command("h0", *without, *MQADDRESS, "ip", FLOATING_IP, "up")
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert "Operation not permitted. It needs CAP_NET_ADMIN, CAP_NET_RAW" in done.stderr
    assert not holders(hosts)

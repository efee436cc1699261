"""Which connections a server without accounts and bindAddress serves."""

import socket
import time
from types import SimpleNamespace

import psutil
import pytest

from ledgermq.base.net import own_machine
from ledgermq.base.net.own_machine import OwnMachine, ips_of
from ledgermq.broker.config.load import read_config as read_broker
from ledgermq.namesrv.config import read_config as read_name_server
from ledgermq.proxy.config import read_config as read_proxy

INNER = 'innerClientAuthenticationCredentials={"accessKey":"servers","secretKey":"of-servers"}'
READERS = {
    "broker": lambda path, env: read_broker(path, {}, env, local_ip=lambda: "127.0.0.1"),
    "namesrv": read_name_server,
    "proxy": lambda path, env: read_proxy(path, {}, env),
}


def transport(far, own="10.0.0.7"):
    return SimpleNamespace(get_extra_info={"peername": far and (far, 5), "sockname": (own, 6)}.get)


@pytest.fixture(autouse=True)
def addresses(monkeypatch):
    own = {"10.0.0.7": socket.AF_INET, "10.0.0.100": socket.AF_INET, "fe80::7%a": socket.AF_INET6}
    found = [SimpleNamespace(address=ip, family=family) for ip, family in own.items()]
    link = SimpleNamespace(address="02:00:00:00:00:07", family=psutil.AF_LINK)
    monkeypatch.setattr(psutil, "net_if_addrs", lambda: {"a": [link, *found]})


@pytest.mark.parametrize(
    "far", ["127.0.0.1", "127.0.1.1", "::1", "10.0.0.7", "10.0.0.100", "::ffff:10.0.0.7", "fe80::7"]
)
def test_each_address_of_this_machine_is_served(far):
    assert OwnMachine("mqbroker")(transport(far)) == ""


@pytest.mark.parametrize("far", ["10.0.0.8", "::ffff:10.0.0.8", "fe80::8%a", None])
def test_other_machines_get_the_line_to_add_and_are_logged_once(far, caplog):
    refusal = OwnMachine("mqbroker")
    assert "add the line bindAddress=0.0.0.0" in refusal(transport(far))
    assert refusal(transport(far))
    assert caplog.text.count("mqbroker at 10.0.0.7 serves only its own machine") == 1


@pytest.mark.parametrize("kind", READERS)
def test_accounts_or_a_bind_address_open_a_server(kind, tmp_path):
    def serves(text, **env):
        (tmp_path / "conf").write_text(text)
        config, _ = READERS[kind](tmp_path / "conf", env).checked()
        return not config.refusal(transport("10.0.0.8"))

    assert not serves("")
    assert serves("bindAddress=0.0.0.0")
    assert serves("", BIND_ADDRESS="0.0.0.0")
    assert serves("aclEnable=true")
    assert serves(INNER) == (kind == "namesrv")
    if kind != "namesrv":
        assert serves(f"authenticationEnabled=true\n{INNER}")
    (tmp_path / "conf").write_text("")
    assert not serves("\n".join(READERS[kind](tmp_path / "conf", {}).config.lines())), "after -p"


def test_a_silent_resolver_delays_no_start_for_long(monkeypatch):
    monkeypatch.setattr(own_machine, "_LOOK_UP_S", 0.01)
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_: time.sleep(1) or [])
    assert ips_of("mq.example") == set()

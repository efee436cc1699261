"""LEDGERMQ_LOOPBACK_HOSTS."""

import pytest

from ledgermq.base.errors import CallerError
from ledgermq.base.net.loopback_hosts import host_to_dial


def test_only_listed_ports_of_loopback_addresses_lead_elsewhere(monkeypatch):
    monkeypatch.setenv("LEDGERMQ_LOOPBACK_HOSTS", "n0.:10911; n1:10921")
    assert host_to_dial("127.0.0.1", 10911) == "n0."
    assert host_to_dial("localhost", 10921) == "n1"
    assert host_to_dial("127.0.0.1", 10931) == "127.0.0.1"
    assert host_to_dial("192.0.2.1", 10911) == "192.0.2.1"


def test_a_malformed_entry_is_named(monkeypatch):
    monkeypatch.setenv("LEDGERMQ_LOOPBACK_HOSTS", "n0:10911;n1")
    with pytest.raises(CallerError, match="LEDGERMQ_LOOPBACK_HOSTS has 'n1'"):
        host_to_dial("127.0.0.1", 10911)

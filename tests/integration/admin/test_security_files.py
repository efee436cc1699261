"""Changed certificates and rules that cannot be loaded, and certificates near their end."""

from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from ledgermq.admin.commands.doctor import command as doctor
from ledgermq.base import watched_files
from ledgermq.base.errors import CallerError
from ledgermq.base.net.tls import contexts
from ledgermq.base.net.tls.certificates import Certificate, read_certificate, warn_of_end
from ledgermq.base.net.tls.settings import TlsSettings
from ledgermq.namesrv.config import NamesrvConfig
from ledgermq.remoting.acl import rule_files
from tests.integration.broker.app.test_metrics import scrape
from tests.support import free_ports, until
from tests.support.access import ADMIN, READER, RULES, write_rules
from tests.support.brokers import Brokers, start_name_server
from tests.support.certificates import Authority
from tests.support.users import ROOT, WITH_USERS

from .conftest import mqadmin

DAY = timedelta(days=1)


@pytest.fixture(autouse=True)
def _without_pauses(monkeypatch):
    monkeypatch.setattr(contexts, "_LOOK_INTERVAL_MS", 0)
    monkeypatch.setattr(watched_files, "_LONGEST_PAUSE_MS", 0)
    monkeypatch.setattr(doctor, "_REGISTRATION_S", 0)


async def findings(address, **env):
    return (await mqadmin("doctor", "-n", address, "--json", env=env)).json


def trusting(authority):
    path = authority.folder / "client.properties"
    path.write_text(f"tls.enable=true\ntls.client.trustCertPath={authority.path}\n")
    return {"LEDGERMQ_TLS_FILE": str(path)}


def refuse(*_):
    """Stand for a permission that changes nothing in the file's state, and would not stop root."""
    raise CallerError("the file cannot be read: Permission denied")


@pytest.mark.parametrize(
    ("lifetime_days", "left_days", "warns"),
    [
        (365, 22, False),
        (365, 20, True),
        (90, 29, False),
        (90, 14, True),
        (7, 2, False),
        (1, 0.15, False),
        (1, 0.05, True),
        (1, -1, True),
    ],
)
def test_a_short_lived_certificate_warns_in_its_last_tenth(lifetime_days, left_days, warns):
    """A certificate of under twelve weeks warns late, so that its regular renewal comes first."""
    end = datetime.now(UTC) + left_days * DAY
    assert bool(Certificate(Path("a.pem"), end - lifetime_days * DAY, end).warning()) == warns


async def test_reports_are_about_the_certificate_in_use(tmp_path, monkeypatch, caplog):
    authority, [port], end = Authority(tmp_path), free_ports(1), datetime.now(UTC) + 9 * DAY
    tls = TlsSettings(authority.keys(not_after=end))
    metrics = {"metrics_exporter_type": "PROM", "metrics_prom_exporter_port": port}
    async with Brokers(tmp_path, name_servers=1, tls=tls, **metrics) as group:
        address, broker = await group.name_server(), (await group.leader()).config.address
        with monkeypatch.context() as patch:
            patch.setattr(contexts, "load_certificate", refuse)
            authority.issue()
            stale, ending = await findings(address, **trusting(authority))
            assert stale["problem"] == f"a changed file is not in effect at {address}, {broker}"
            assert "Permission denied" in stale["evidence"]
            assert f"node.pem expires on {end:%Y-%m-%d}" in ending["evidence"]
            found = await scrape(port)
            assert [value for _, value in found["ledgermq_certificate_expiring"]] == [1]
            [(_, end_s)] = found["ledgermq_certificate_expiry_timestamp_seconds"]
            assert end_s == int(end.timestamp())
            errors = caplog.text.count("stay in use")
            await scrape(port)
            assert caplog.text.count("stay in use") == errors
        assert await findings(address, **trusting(authority)) == []
        assert (await scrape(port))["ledgermq_certificate_expiring"][0][1] == 0


async def test_doctor_names_an_expired_certificate(tmp_path):
    authority = Authority(tmp_path)
    keys = authority.keys(not_after=datetime.now(UTC) - DAY)
    server = await start_name_server(tmp_path, tls=TlsSettings(keys))
    [finding] = await findings(server.address, **trusting(authority))
    await server.stop()
    assert finding["problem"].endswith("runs, but no TLS connection with it is possible")
    assert "certificate has expired" in finding["evidence"]


async def test_a_removed_account_ends_when_its_file_can_be_read(tmp_path, monkeypatch):
    """A server tries again at least every 16 s to load a changed file."""
    write_rules(tmp_path)
    server = await start_name_server(tmp_path, acl=True)
    keys = {"LEDGERMQ_ACCESS_KEY": ADMIN.access_key, "LEDGERMQ_SECRET_KEY": ADMIN.secret_key}
    with monkeypatch.context() as patch:
        patch.setattr(rule_files, "read_yaml", refuse)
        write_rules(tmp_path, RULES.replace(READER.access_key, "another"))
        server.access.reload()
        assert server.access.find(READER.access_key)
        assert "is not in effect" in str(await findings(server.address, **keys))
    await until(lambda: not server.access.find(READER.access_key))
    assert "is not in effect" not in str(await findings(server.address, **keys))
    await server.stop()


def test_an_intermediate_certificate_counts_and_an_old_authority_does_not(tmp_path):
    authority = Authority(tmp_path)
    ending = authority.issue("issuer", not_after=datetime.now(UTC) + 2 * DAY).read_text()
    chain = authority.issue()
    assert warn_of_end(chain) == ""
    chain.write_text(chain.read_text() + ending)
    assert " expires on " in warn_of_end(chain)
    assert read_certificate(chain, is_chain=False).warning() == ""


def test_a_client_needs_the_servers_key_only_for_mutual_tls(tmp_path):
    keys = Authority(tmp_path).keys()
    (tmp_path / "node.key").unlink()
    assert contexts.client_tls(TlsSettings(keys)) is not None
    with pytest.raises(CallerError, match=r"node\.key cannot be read"):
        contexts.client_tls(TlsSettings(keys | {"tls.server.need.client.auth": "require"}))


async def test_an_open_name_server_beside_brokers_with_accounts_is_a_finding(tmp_path, monkeypatch):
    keys = {"LEDGERMQ_ACCESS_KEY": ROOT.access_key, "LEDGERMQ_SECRET_KEY": ROOT.secret_key}
    async with Brokers(tmp_path, name_servers=1, **WITH_USERS) as group:
        address = await group.name_server()
        assert await findings(address, **keys) == []
        monkeypatch.setattr(NamesrvConfig, "is_open", True)
        [finding] = await findings(address, **keys)
        assert f"anyone can change the routes at {address}" in str(finding)
        # Brokers with file accounts have no inner credentials to copy.
        assert "With file accounts, give them aclEnable=true" in str(finding)

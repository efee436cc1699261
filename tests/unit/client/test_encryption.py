"""What `tls=` and the environment say about a client's connections."""

import ssl
from pathlib import Path

import pytest

import ledgermq
from ledgermq.base.net.tls.settings import FILE_VARIABLE
from ledgermq.client.connection.encryption import Tls, encryption
from ledgermq.client.errors import InvalidArgument
from tests.support.certificates import Authority


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The file that the environment names."""
    path = tmp_path / "tls.properties"
    path.write_text(f"tls.enable=true\ntls.client.trustCertPath={Authority(tmp_path).path}\n")
    monkeypatch.setenv(FILE_VARIABLE, str(path))
    return path


def test_nothing_is_encrypted_by_default(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv(FILE_VARIABLE, raising=False)
    assert encryption(None) is None


def test_true_checks_servers_by_the_systems_authorities(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv(FILE_VARIABLE, raising=False)
    found = encryption(True)
    assert found is not None
    assert found.context().verify_mode is ssl.CERT_REQUIRED
    assert found.context().check_hostname


def test_clients_share_a_context_until_the_systems_authorities_are_others(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv(FILE_VARIABLE, raising=False)
    before = encryption(True)
    assert encryption(True) is before
    monkeypatch.setenv("SSL_CERT_FILE", str(Authority(tmp_path).path))
    assert encryption(True) is not before


@pytest.mark.parametrize("tls", [None, True])
def test_the_file_of_the_environment(file: Path, tls: Tls) -> None:
    found = encryption(tls)
    assert found is not None
    assert found.is_required
    assert len(found.context().get_ca_certs()) == 1
    assert encryption(False) is None


def test_a_wrong_file_is_named(file: Path) -> None:
    (file.parent / "ca.pem").unlink()
    with pytest.raises(InvalidArgument, match=r"ca\.pem cannot be read") as error:
        ledgermq.Producer("p")
    assert f"{file}:2: tls.client.trustCertPath" in error.value.problem


def test_every_client_takes_a_context() -> None:
    context = ssl.create_default_context()
    ledgermq.Producer("p", tls=context)
    ledgermq.TransactionProducer("p", tls=context, check=lambda _: None)
    for consumer in (ledgermq.Consumer, ledgermq.PullConsumer, ledgermq.SimpleConsumer):
        consumer("g", "T", tls=context)
    ledgermq.Admin(tls=context)

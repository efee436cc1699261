"""`mqaddress` with wrong input. tests/drill has the tests with interfaces and an API server."""

import ssl
import subprocess
import sys

import pytest

from ledgermq.broker.address.mqaddress.__main__ import main
from tests.support.certificates import Authority
from tests.support.ports import reserve_port


@pytest.mark.parametrize(
    "text", ["10.0.0.1:10911", "10.0.0.1/24", "mq", "0.0.0.0", "127.0.0.2", "ff02::1", "fe80::1%a"]
)
def test_rejects_what_cannot_be_a_floating_ip(text, capsys):
    with pytest.raises(SystemExit, match="2"):
        main(["ip", text, "down"])
    assert f"{text!r} cannot be a floating IP" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("missing", "error"),
    [
        ("POD_IP", "POD_IP is not set. Set it from the pod's field status.podIP"),
        ("KUBERNETES_SERVICE_HOST", "is not set. Run this command in a pod"),
        ("token", "Set automountServiceAccountToken"),
        ("ca.crt", "Set automountServiceAccountToken"),
        ("server", "cannot reach the API server at 127.0.0.1:"),
    ],
)
def test_service_names_what_is_missing(tmp_path, monkeypatch, capsys, missing, error):
    monkeypatch.setenv("POD_IP", "10.77.0.1")
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
    monkeypatch.setenv("KUBERNETES_SERVICE_PORT", str(reserve_port()))
    Authority(tmp_path).path.rename(tmp_path / "ca.crt")
    for name in ("token", "namespace"):
        (tmp_path / name).write_text(name)
    monkeypatch.delenv(missing, raising=False)
    (tmp_path / missing).unlink(missing_ok=True)
    assert main(["service", "broker-leader", "--account-dir", str(tmp_path), "up"]) == 1
    assert error in capsys.readouterr().err


def test_service_does_not_demand_strict_certificates(tmp_path, monkeypatch):
    """Python 3.13 sets the flag by default; the CAs of some clusters fail it."""
    context = ssl.create_default_context()
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    monkeypatch.setattr(ssl, "create_default_context", lambda **_: context)
    monkeypatch.setenv("POD_IP", "10.77.0.1")
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
    monkeypatch.setenv("KUBERNETES_SERVICE_PORT", str(reserve_port()))
    for name in ("token", "namespace"):
        (tmp_path / name).write_text(name)
    main(["service", "broker-leader", "--account-dir", str(tmp_path), "up"])
    assert not context.verify_flags & ssl.VERIFY_X509_STRICT
    assert context.verify_mode == ssl.CERT_REQUIRED


def test_imports_nothing_slow():
    package = "ledgermq.broker.address.mqaddress"
    program = (
        f"import sys, {package}.__main__, {package}.floating_ip, {package}.kubernetes;"
        "print(*sys.modules)"
    )
    loaded = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    assert "asyncio" not in loaded
    ours = {name for name in loaded if name.startswith("ledgermq") and package not in name}
    assert ours == {"ledgermq", "ledgermq.broker", "ledgermq.broker.address"}

"""Programs of the operating system that hang, or differ."""

import os
import ssl

import pytest

from ledgermq.base import tools
from ledgermq.base.errors import CallerError
from ledgermq.base.net.tls.certificates import load_test_certificate


def test_a_tool_that_hangs_is_ended(tmp_path, monkeypatch):
    (tmp_path / "openssl").write_text("#!/bin/sh\nexec sleep 20\n")
    (tmp_path / "openssl").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setattr(tools, "TOOL_S", 0.05)
    with pytest.raises(CallerError, match="openssl has not ended"):
        load_test_certificate(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER))


def test_the_test_certificate_names_its_curve_for_libressl(tmp_path, monkeypatch):
    (tmp_path / "openssl").write_text('#!/bin/sh\necho "$@" >"$0.words"\nexit 1\n')
    (tmp_path / "openssl").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(CallerError):
        load_test_certificate(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER))
    assert "-pkeyopt ec_param_enc:named_curve" in (tmp_path / "openssl.words").read_text()

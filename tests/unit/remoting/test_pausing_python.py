"""The warning about the versions of Python with the incremental garbage collector."""

from types import SimpleNamespace

import pytest

from ledgermq.base import pausing_python


@pytest.mark.parametrize(
    ("version", "is_named"),
    [("3.14.4", True), ("3.14.5", False), ("3.15.0", False)],
)
def test_warning_names_the_version(monkeypatch, version, is_named):
    info = (*map(int, version.split(".")), "final", 0)
    monkeypatch.setattr(pausing_python, "sys", SimpleNamespace(version_info=info))
    monkeypatch.setattr(pausing_python.sysconfig, "get_config_var", lambda _: 0)
    assert [f"Python {version}." in text for text in pausing_python.warnings()] == [True] * is_named

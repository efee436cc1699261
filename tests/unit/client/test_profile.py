"""A profile gives clients their name servers, keys and TLS, unless something else does."""

import os
from pathlib import Path

import pytest
import yaml

import ledgermq
from ledgermq import Producer, sync
from ledgermq.admin.command import find_name_servers
from ledgermq.base.config.properties import parse
from ledgermq.base.net.tls import settings as tls_settings
from ledgermq.client.connection.encryption import encryption
from ledgermq.client.errors import InvalidArgument, WrongType
from ledgermq.client.profile import PROFILE_VARIABLE, Profile, profile_ignored, read_profile
from ledgermq.client.sources import Sources
from ledgermq.remoting.acl.credentials import Credentials, find_credentials, read_keys
from ledgermq.tooling.servers import Server
from tests.support.certificates import Authority

TEXT = """\
namesrvAddr: a:9876;b:9876
accessKey: shop
secretKey: 0123
tls.enable: true
tls.client.trustCertPath: ca.pem
"""
CA = "tls.client.trustCertPath"


@pytest.fixture
def path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    Authority(tmp_path)
    (file := tmp_path / "shop.profile").write_text(TEXT)
    monkeypatch.setenv(PROFILE_VARIABLE, str(file))
    return file


def settings_of(producer: Producer) -> tuple[str, Credentials | None, bool]:
    instance = producer._instance
    return instance.name_servers.text, instance.transport.keys, bool(instance.transport.tls)


def test_a_client_and_mqadmin_take_all_from_it(path: Path) -> None:
    assert settings_of(Producer("shop")) == ("a:9876;b:9876", Credentials("shop", "0123"), True)
    assert Sources().tls().path(CA) == path.with_name("ca.pem")
    assert find_name_servers("") == ["a:9876", "b:9876"]


def test_arguments_win_and_need_no_readable_profile(path: Path) -> None:
    path.unlink()
    producer = Producer("shop", "c:1", access_key="me", secret_key="mine", tls=False)
    assert settings_of(producer) == ("c:1", Credentials("me", "mine"), False)
    assert find_name_servers("c:1") == ["c:1"]


def test_variables_win(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (other := path.with_name("other")).write_text("accessKey: me\nsecretKey: mine\n")
    monkeypatch.setenv("NAMESRV_ADDR", "c:1")
    monkeypatch.setenv("LEDGERMQ_KEY_FILE", str(other))
    monkeypatch.setenv("LEDGERMQ_TLS_FILE", str(other))
    assert settings_of(Producer("shop")) == ("c:1", Credentials("me", "mine"), False)
    monkeypatch.delenv("LEDGERMQ_TLS_FILE")
    monkeypatch.setenv("tls.enable", "false")
    assert encryption(None) is None


def test_it_wins_over_the_default_files(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (path.parent / "conf").mkdir()
    (path.parent / "conf/tools.yml").write_text("accessKey: me\nsecretKey: mine\n")
    monkeypatch.setenv("ROCKETMQ_HOME", str(path.parent))
    assert Sources().credentials() == Credentials("shop", "0123")
    path.write_text("namesrvAddr: a:1\n")
    assert Sources().credentials() == Credentials("me", "mine")


@pytest.mark.parametrize("module", [ledgermq, sync])
@pytest.mark.parametrize(
    ("kind", "arguments", "options"),
    [
        ("Admin", (), {}),
        ("Reader", (), {}),
        ("Producer", ("g",), {}),
        ("TransactionProducer", ("g",), {"check": bool}),
        ("Consumer", ("g", "T"), {}),
        ("PullConsumer", ("g", "T"), {}),
        ("SimpleConsumer", ("g", "T"), {}),
    ],
)
def test_the_argument_of_each_client_beats_all_variables(
    path: Path, monkeypatch: pytest.MonkeyPatch, module, kind: str, arguments, options
) -> None:
    for name in (PROFILE_VARIABLE, "LEDGERMQ_KEY_FILE", "LEDGERMQ_TLS_FILE", "tls.config.file"):
        monkeypatch.setenv(name, str(path.with_name("missing")))
    monkeypatch.setenv("NAMESRV_ADDR", "c:1")
    monkeypatch.setenv("LEDGERMQ_ACCESS_KEY", "me")
    monkeypatch.setenv("tls.enable", "false")
    client = getattr(module, kind)(*arguments, profile=path, **options)
    client = getattr(client, "_client", client)
    if kind == "Admin":
        servers, keys = client._name_servers, client._keys
        tls = encryption(None, client._sources)
    else:
        instance = client._member.instance if hasattr(client, "_member") else client._instance
        servers, keys, tls = instance.name_servers, instance.transport.keys, instance.transport.tls
    servers.read_environment()
    assert (servers.text, keys, bool(tls)) == ("a:9876;b:9876", Credentials("shop", "0123"), True)


def test_only_arguments_complete_a_given_profile(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("NAMESRV_ADDR", "c:1")
    (empty := path.with_name("empty")).write_text("grpcEndpoints: d:2\n")
    assert settings_of(Producer("shop", "d:1", profile=str(empty))) == ("d:1", None, False)
    with pytest.raises(InvalidArgument, match=r"empty has no namesrvAddr.*nameserver="):
        Producer("shop", profile=empty)
    producer = Producer("shop", "d:1", profile=path, access_key="me", secret_key="x", tls=False)
    assert settings_of(producer) == ("d:1", Credentials("me", "x"), False)


def test_an_unusable_argument_is_named(tmp_path: Path) -> None:
    for wrong in (tmp_path / "missing", tmp_path, "", "a\0"):
        with pytest.raises(InvalidArgument, match="profile= names this file"):
            Producer("shop", profile=wrong)
    with pytest.raises(WrongType, match="profile of type dict"):
        Producer("shop", profile={})


def test_servers_and_local_clusters_ignore_it(path: Path) -> None:
    server = Server("127.0.0.1:1")
    assert (find_credentials(), server._keys, server._tls) == (None, None, None)
    assert not tls_settings.read({}).is_set("tls.enable")


def test_it_returns_when_the_last_block_that_ignores_it_ends(path: Path) -> None:
    first, second = profile_ignored(), profile_ignored()
    first.__enter__()
    second.__enter__()
    first.__exit__(None, None, None)
    assert Sources().credentials() is None
    second.__exit__(None, None, None)
    assert os.environ[PROFILE_VARIABLE] == str(path)


def test_a_key_file_and_a_tls_file_together_are_a_profile(path: Path) -> None:
    path.write_bytes(
        b"accessKey: a\r\nsecretKey: 'b # c'\r\n# TLS\r\n" + CA.encode() + b" = it's\r\n"
    )
    found = read_profile(path)
    assert (found.keys, found.tls) == (Credentials("a", "b # c"), {CA: f"{path.parent}/it's"})


@pytest.mark.parametrize("line", ["secretKey=a'b", 'secretKey = "a\'b"', "secretKey='a'b'"])
def test_a_byte_order_mark_and_quotes_are_no_part_of_it(path: Path, line: str) -> None:
    """A password that has quotes of its own needs a second pair, as in `'"…"'`."""
    path.write_text(f"\ufeffaccessKey=shop\r\n{line}\r\n", "utf-8", newline="")
    assert read_profile(path).keys == Credentials("shop", "a'b")


@pytest.mark.parametrize("name", ["007", "no", "1.10", "Null", "1e3", "shop"])
def test_java_reads_the_same_user(path: Path, name: str) -> None:
    Profile(path, {"accessKey": name, "secretKey": "0x1f", "tls.enable": "true"}).write()
    expected = {"accessKey": name, "secretKey": "0x1f", "tls.enable": True}
    assert yaml.safe_load(path.read_text()) == expected


def test_a_written_profile_is_private_and_both_yaml_and_properties(tmp_path: Path) -> None:
    path = tmp_path / "a.profile"
    values = {"namesrvAddr": "[fd00::1]:9876", "accessKey": "a", "secretKey": "k1"}
    Profile(path, values | {CA: str(tmp_path / "my ca.pem")}).write()
    assert read_profile(path).values == values | {CA: str(tmp_path / "my ca.pem")}
    assert read_keys(path) == Credentials("a", "k1")
    assert {p.key: p.value for p in parse(path.read_text(), "")}[CA] == "my ca.pem"
    assert path.stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("tls.enabled: true", "tls.enabled is no key of a profile"),
        ("accessKey: hush", "write both lines"),
        ("secretKey: [hush]", "must be one text"),
        ("secretKey: *hush", "not valid YAML"),
        ("hush", "not a file of"),
        ("tls.enable: maybe", "tls.enable"),
        (f"tls.enable: true\n{CA}: gone.pem", "gone.pem"),
    ],
)
def test_a_wrong_profile_names_its_file_and_no_secret(path: Path, text: str, expected: str) -> None:
    path.write_text(text)
    with pytest.raises(InvalidArgument, match=expected) as raised:
        Producer("shop")
    assert str(path) in str(raised.value)
    assert "hush" not in str(raised.value)

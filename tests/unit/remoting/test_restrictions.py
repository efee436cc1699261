"""Keys of RocketMQ that limit somebody, and that no server here obeys, stop a start."""

from pathlib import Path

import pytest

from ledgermq.base.errors import CallerError
from ledgermq.broker.config.inert_keys import INERT
from ledgermq.broker.config.load import FIELD_OF
from ledgermq.namesrv import config as namesrv
from ledgermq.process.restrictions import RESTRICTIONS, why_refused
from tests.unit.broker.config.config_files import read_standalone

# Brokers obey them, name servers do not.
OF_BROKERS = {"authenticationEnabled", "authorizationEnabled"}
LIMITING = {
    "minInSyncReplicas": "2",
    "startAcceptSendRequestTimeStamp": "4102444800000",
    "timerCongestNumEachSlot": "1000",
    "tls.ciphers": "TLS_AES_256_GCM_SHA384",
    "tls.protocols": "TLSv1.3",
    "tlsCertPath": "/server.pem",
    "tlsKeyPath": "/server.key",
    "tlsTestModeEnable": "false",
}


@pytest.mark.parametrize("key", RESTRICTIONS)
def test_a_limit_that_nobody_obeys_stops_the_start(tmp_path: Path, key: str) -> None:
    text = f"{key}={LIMITING.get(key, 'true')}\n"
    problems = read_standalone(tmp_path, text).problems
    assert [f"broker.conf:1: {key} is" in p for p in problems] == [True] * (key not in OF_BROKERS)
    with pytest.raises(CallerError, match=f"broker.conf:1: {key} is"):
        namesrv.read_config(tmp_path / "broker.conf").checked()


@pytest.mark.parametrize("key", RESTRICTIONS)
def test_the_default_of_rocketmq_limits_nothing(tmp_path: Path, key: str) -> None:
    reading = read_standalone(tmp_path, f"{key}={RESTRICTIONS[key].harmless}\n")
    assert (reading.problems, reading.warnings) == ([], [])
    assert namesrv.read_config(tmp_path / "broker.conf").checked()[1] == []


@pytest.mark.parametrize(
    ("line", "meant"),
    [
        ("aclEnabled=true", "aclEnable"),
        ("enableAcl=true", "enableACL"),
        ("bindAdress=127.0.0.1", "bindAddress"),
        ("tls.servermode=enforcing", "tls.server.mode"),
    ],
)
def test_a_misspelt_key_that_keeps_others_out_stops_the_start(
    tmp_path: Path, line: str, meant: str
) -> None:
    [problem] = read_standalone(tmp_path, line).problems
    assert f"is no key. {meant}, which it resembles, keeps others out" in problem
    with pytest.raises(CallerError, match=meant):
        namesrv.read_config(tmp_path / "broker.conf").checked()
    assert read_standalone(tmp_path, line.partition("=")[0] + "=false").problems == []


def test_the_error_names_the_key_to_use() -> None:
    assert "Write aclEnable=true" in why_refused("authenticationEnabled", "TRUE")
    assert "tls.enable" in why_refused("useTLS", "true")


def test_a_key_is_in_one_table_only() -> None:
    assert not RESTRICTIONS.keys() & {
        *INERT,
        *FIELD_OF.keys() - OF_BROKERS,
        *namesrv.NamesrvConfig.known_keys(),
        *namesrv.INERT,
    }


@pytest.mark.parametrize("key", ["initAuthenticationUser", "initialUser"])
def test_passwords_in_keys_are_shown_to_nobody(tmp_path: Path, key: str) -> None:
    text = key + '={"username":"admin","password":"hidden1"}\n'
    assert read_standalone(tmp_path, text).config.items()[key] == "***"

"""The configuration of the gRPC endpoint, from both kinds of file."""

import json
from dataclasses import replace

import pytest

from ledgermq.base.config.properties import with_source
from ledgermq.base.errors import CallerError
from ledgermq.proxy.config import ProxyConfig, read_config
from ledgermq.proxy.http2.limits import Limits


def read(tmp_path, text, overrides=None, env=None):
    path = tmp_path / "proxy.conf"
    path.write_text(text)
    return read_config(path, overrides or {}, env or {}).checked()


def test_defaults_are_those_of_rocketmq():
    config, warnings = read_config(None, {}, {}).checked()

    assert not warnings
    assert (config.port, config.host, config.name_servers) == (8081, "0.0.0.0", ["localhost:9876"])
    items = config.items()
    assert items["rocketMQClusterName"] == "DefaultCluster"
    assert items["maxMessageSize"] == "4194304"
    assert items["maxInvisibleTimeMills"] == "43200000"
    assert config.limits == Limits()
    # Clients use TLS by default; connections to brokers stay plain.
    assert (items["tls.server.mode"], items["tls.enable"]) == ("permissive", "false")


@pytest.mark.parametrize("java", [True, False])
def test_reads_upstreams_json_like_a_file_of_lines(tmp_path, java):
    values = {
        "rocketMQClusterName": "RaftCluster",
        "grpcServerPort": 18081,
        "namesrvAddr": "a:1;b:2",
        "enableTopicMessageTypeCheck": False,
        "tlsCertPath": "/c.pem",
        "tlsKeyPath": "/k.pem",
        "grpcThreadPoolNums": 8,
    }
    lines = "".join(f"{k}={str(v).lower() if v is False else v}\n" for k, v in values.items())
    text = json.dumps({**values, "localServeAddr": None}, indent=1) if java else f"#\n{lines}"

    config, [warning] = read(tmp_path, text)

    assert config.rocketmq_cluster_name == "RaftCluster"
    assert (config.port, config.name_servers) == (18081, ["a:1", "b:2"])
    assert config.enable_topic_message_type_check is False
    assert config.tls["tls.server.certPath"] == "/c.pem"
    assert config.tls["tls.server.mode"] == "permissive"
    assert not config.tls["tls.enable"], "as for a broker, TLS where the other side has it"
    place = tmp_path / "proxy.conf"
    assert config.sources["grpc_server_port"] == f"{place}:3"
    assert warning == (
        f"{place}:8: key grpcThreadPoolNums has no effect here: one event loop serves every call"
    )


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        pytest.param("grpcServerPort = nine", ":1: grpcServerPort is 'nine', not a", id="number"),
        pytest.param("namesrvAddr = here", ":1: namesrvAddr holds 'here', not host:port", id="n"),
        pytest.param("proxyMode = LOCAL", ":1: proxyMode is 'local', a broker inside", id="local"),
        pytest.param("proxyMode = none", ":1: proxyMode is 'none'; write cluster", id="mode"),
        pytest.param("aclEnabled = true", "aclEnable, which it resembles, keeps others", id="acl"),
        pytest.param("enableACL = true", "ledgermq does not obey this key", id="a restriction"),
        pytest.param('{\n "grpcServerPort": 8081.5}', ":2: grpcServerPort is '8081.5'", id="5"),
        pytest.param('{\n\n "maxMessageSize": [1]}', ":3: maxMessageSize is '\\[1]'", id="list"),
        pytest.param('{\n "a": 1\n "b": 2}', ":3: the file starts like JSON, but", id="comma"),
        pytest.param('# no comment of JSON\n{"a": 1}', ":1: the file starts like JSON", id="hash"),
        pytest.param("/* a list */ []", ": write one JSON object", id="array"),
        pytest.param('{"a": {"$ref": "$"}}', ": write one JSON object", id="cycle"),
        pytest.param("proxyProtocolTrustedAddresses=lb", ":1: .* is not a list such as", id="lb"),
        pytest.param('{"a": ' + "[" * 99_999, ":1: the file starts like JSON, but", id="deep"),
    ],
)
def test_error_names_file_and_line(tmp_path, text, problem):
    with pytest.raises(CallerError, match=rf"proxy\.conf.*{problem}"):
        read(tmp_path, text)


def test_reads_the_json_that_fastjson_accepts(tmp_path):
    text = """// the order system
    /* and
       more */ {
      // "grpcServerPort": 1,
      grpcServerPort: 18081,
      'nameSrvAddr': "ns:1",
      "rocketmq_cluster_name": "Orders",
    }"""
    config, warnings = read(tmp_path, text)
    assert not warnings
    assert (config.port, config.namesrv_addr) == (18081, "ns:1")
    assert config.rocketmq_cluster_name == "Orders"
    assert config.sources["grpc_server_port"] == f"{tmp_path}/proxy.conf:5"


def test_name_servers_come_from_the_command_line_then_the_file_then_the_environment(tmp_path):
    env, line = {"NAMESRV_ADDR": "env:1"}, "namesrvAddr=file:1\n"

    def found(text, overrides):
        config, _ = read(tmp_path, text, overrides, env)
        return config.namesrv_addr, config.sources["namesrv_addr"]

    assert found(line, {"namesrvAddr": "option:1"}) == ("option:1", "command line")
    assert found(line, {}) == ("file:1", f"{tmp_path}/proxy.conf:1")
    assert found("", {}) == ("env:1", "environment NAMESRV_ADDR")
    with pytest.raises(CallerError, match="command line: namesrvAddr holds 'x'"):
        read(tmp_path, "", {"namesrvAddr": "x"})


def test_what_is_printed_can_be_read(tmp_path):
    config, _ = read_config(None, {}, {}).checked()
    text = "".join(f"{with_source(*item, 'default')}\n" for item in config.items().items())

    again, warnings = read(tmp_path, text)

    assert not warnings
    assert replace(again, tls=config.tls) == config
    assert again.tls == config.tls


def test_no_key_is_both_effective_and_inert():
    assert not {*ProxyConfig.INERT} & {*ProxyConfig.known_keys()}


def test_starts_with_the_flow_keys_of_the_official_helm_chart(tmp_path):
    keys = {"enableFlowControl": True, "enableFlowLimitAction": True}
    _, warnings = read(tmp_path, json.dumps(keys | {"namesrvAddr": "ns:9876"}))
    assert all(key in " ".join(warnings) for key in keys)

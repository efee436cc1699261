"""The configuration of the gRPC endpoint: the keys of upstream's rmq-proxy.json that apply here.

A file has lines `key = value`, or is upstream's JSON.
"""

import json
import os
import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import ClassVar, Final

from ledgermq.remoting import fastjson
from ledgermq.remoting.acl.white_addresses import WhiteAddresses
from ledgermq.remoting.addresses import split_name_servers
from ledgermq.remoting.errors import CallerError
from ledgermq.remoting.override import override
from ledgermq.remoting.process import properties
from ledgermq.remoting.process.configuration import ServerConfig, setting
from ledgermq.remoting.process.properties import COMMAND_LINE, DEFAULT, Property
from ledgermq.remoting.proxy_header import NO_BALANCERS, read_balancers

from .http2.limits import Limits
from .keys_without_effect import INERT

_HOUR_MS: Final = 3_600_000
# Of a request with a message, besides body and properties.
_OTHER_FIELDS_BYTES: Final = 48 << 10

# Upstream's names of keys for TLS -> the name that all servers here know.
_TLS_NAMES: Final = {
    "tlsCertPath": "tls.server.certPath",
    "tlsKeyPath": "tls.server.keyPath",
    "tlsKeyPassword": "tls.server.keyPassword",
    "tlsTestModeEnable": "tls.test.mode.enable",
}
# JSON may begin with comments. With "#" it is invalid, but must not pass for a properties file.
_JSON_START: Final = re.compile(r"(?:\s|(?://|#).*+)*+(?:\{|/\*)")


def check_mode(mode: str) -> None:
    """Raise ValueError for another mode than "cluster"."""
    if mode.lower() == "local":
        raise ValueError(
            "is 'local', a broker inside the endpoint's process. Here brokers are processes of"
            " their own: start one with mqbroker, and the endpoint with -n or the mode 'cluster'"
        )
    if mode.lower() != "cluster":
        raise ValueError(f"is {mode!r}; write cluster")


@dataclass(slots=True, kw_only=True)
class ProxyConfig(ServerConfig):
    """One field per key; the key is the field's name in camelCase.

    Times are in milliseconds and sizes in bytes, unless the name says otherwise.

    Attributes:
        grpc_server_port: TCP port, with TLS and without; 0 means any free port.
        namesrv_addr: name servers, `host:port;host:port`; see `name_servers`.
        rocketmq_cluster_name: a cluster of these name servers. A broker of it tells the settings of
            a consumer group whose client has not named a topic.
        proxy_mode: always "cluster".
        grpc_client_idle_time_mills: a connection without a call is closed after this time.
        grpc_max_concurrent_calls_per_connection: further calls of a client wait.
        max_clients: limit on producers and consumers (not in upstream); each has connections of its
            own to the brokers.
        proxy_protocol_trusted_addresses: load balancers whose PROXY header is believed (not in
            upstream); see `balancers`.
        max_partial_request_bytes: limit on partly received messages over all connections (not in
            upstream); long ones wait, and a client that does not finish its own is disconnected.
        max_unread_answer_bytes: limit on responses that clients have not read, on all connections
            (not in upstream); a client that reads nothing is disconnected.
        max_message_size: limit on a message's body.
        enable_message_body_empty_check: refuse messages without a body.
        max_user_property_size: limit on a message's properties.
        user_property_max_num: limit on their number.
        max_message_group_size: a message group must be shorter.
        enable_topic_message_type_check: refuse messages whose type is not that of their topic.
        max_delay_time_mills: a message cannot be delayed for longer.
        max_transaction_recovery_second: the first question about a transaction without an outcome
            comes at the latest after so many seconds.
        default_invisible_time_mills: how long a push consumer has a message before it is renewed.
        min_invisible_time_mills_for_recv: shortest time for which a simple consumer may ask.
        max_invisible_time_mills: longest time for which it may ask.
        enable_proxy_auto_renew: a message that a push consumer still handles stays invisible.
        renew_ahead_time_millis: such a message is renewed so long before it would come again.
        renew_max_time_millis: after this time it is not renewed any more.
        grpc_client_producer_max_attempts: how often producers try to send.
        grpc_client_producer_backoff_initial_millis: their pause after the first attempt.
        grpc_client_producer_backoff_max_millis: their longest pause.
        grpc_client_producer_backoff_multiplier: each pause is so many times the one before.
        grpc_client_consumer_max_long_polling_timeout_millis: longest wait for messages.
        grpc_client_consumer_long_polling_batch_size: most messages of one receive.
    """

    PROGRAM: ClassVar[str] = "mqproxy"
    TITLE: ClassVar[str] = "gRPC endpoint"
    INERT: ClassVar[Mapping[str, str]] = INERT

    grpc_server_port: int = setting(8081, high=65535)
    namesrv_addr: str = setting("localhost:9876", check=split_name_servers)
    rocketmq_cluster_name: str = setting("DefaultCluster", key="rocketMQClusterName")
    proxy_mode: str = setting("cluster", check=check_mode)
    grpc_client_idle_time_mills: int = setting(120_000, low=1000)
    grpc_max_concurrent_calls_per_connection: int = setting(1000, low=1)
    max_clients: int = setting(10_000, low=1)
    proxy_protocol_trusted_addresses: str = setting(NO_BALANCERS, check=read_balancers)
    max_partial_request_bytes: int = setting(256 << 20, low=64 << 20)
    max_unread_answer_bytes: int = setting(256 << 20, low=64 << 20)
    max_message_size: int = setting(4 << 20, low=1, high=128 << 20)
    enable_message_body_empty_check: bool = setting(True)
    max_user_property_size: int = setting(16 << 10, low=1, high=1 << 20)
    user_property_max_num: int = setting(128)
    max_message_group_size: int = setting(64)
    enable_topic_message_type_check: bool = setting(True)
    max_delay_time_mills: int = setting(24 * _HOUR_MS, high=2**63 - 1)
    max_transaction_recovery_second: int = setting(3600)
    default_invisible_time_mills: int = setting(60_000, low=1000)
    min_invisible_time_mills_for_recv: int = setting(10_000)
    max_invisible_time_mills: int = setting(12 * _HOUR_MS, low=1000)
    enable_proxy_auto_renew: bool = setting(True)
    renew_ahead_time_millis: int = setting(10_000, low=100)
    renew_max_time_millis: int = setting(3 * _HOUR_MS)
    grpc_client_producer_max_attempts: int = setting(3, low=1)
    grpc_client_producer_backoff_initial_millis: int = setting(10, low=1)
    grpc_client_producer_backoff_max_millis: int = setting(1000, low=1)
    grpc_client_producer_backoff_multiplier: int = setting(2, low=1)
    grpc_client_consumer_max_long_polling_timeout_millis: int = setting(20_000)
    grpc_client_consumer_long_polling_batch_size: int = setting(32, low=1, high=32)

    @property
    @override
    def port(self) -> int:
        return self.grpc_server_port

    @property
    def limits(self) -> Limits:
        """The limits of each connection."""
        return Limits(
            message_bytes=self.max_message_size + self.max_user_property_size + _OTHER_FIELDS_BYTES,
            streams=self.grpc_max_concurrent_calls_per_connection,
            idle_ms=self.grpc_client_idle_time_mills,
        )

    @property
    def balancers(self) -> WhiteAddresses:
        """The patterns in `proxy_protocol_trusted_addresses`."""
        return read_balancers(self.proxy_protocol_trusted_addresses)

    @property
    def name_servers(self) -> list[str]:
        """The addresses in `namesrv_addr`."""
        return split_name_servers(self.namesrv_addr)


def load(
    path: Path | None, overrides: Mapping[str, str], env: Mapping[str, str] = os.environ
) -> tuple[ProxyConfig, list[str]]:
    """Read the configuration of an endpoint.

    Args:
        path: its file, or None for none.
        overrides: key -> text, from the command line.
        env: has the name servers if nothing else names them.

    Returns:
        The configuration, and warnings about keys without effect.

    Raises:
        ConfigError: the file cannot be read, or a value is invalid.
    """
    config, warnings = ProxyConfig.read(path, parse) if path else (ProxyConfig(), [])
    if path is None:
        config.read_tls()
    found = {key: (text, COMMAND_LINE) for key, text in overrides.items()}
    if env.get("NAMESRV_ADDR") and "namesrvAddr" not in {*config.sources, *found}:
        found["namesrvAddr"] = env["NAMESRV_ADDR"], "environment NAMESRV_ADDR"
    for key, (text, place) in found.items():
        config.set(key, text, place)
        config.sources[key] = place
    if config.tls["tls.server.mode"] == "disabled" and not config.tls.is_set("tls.server.mode"):
        # Most clients use TLS unless told otherwise, and check no certificate. Brokers do not.
        enabled = config.tls["tls.enable"] or "false"
        config.tls.add(
            {"tls.server.mode": ("permissive", DEFAULT), "tls.enable": (enabled, DEFAULT)}
        )
    return config, warnings


def parse(text: str, source: str) -> list[Property]:
    """Parse the text of a file of either kind; `source` is its name in errors.

    Keys for TLS get the names that all servers here know.

    Raises:
        CallerError: it is malformed.
    """
    parse_kind = _parse_json if _JSON_START.match(text) else properties.parse
    return [p._replace(key=_TLS_NAMES.get(p.key, p.key)) for p in parse_kind(text, source)]


def _parse_json(text: str, source: str) -> list[Property]:
    """Parse JSON as upstream's fastjson does: with comments, and keys in any case."""
    try:
        values = fastjson.loads(text)
    except fastjson.FastJsonError as e:
        at = re.search(r"at character (\d+)", e.remark)
        line = _line(text, int(at[1]) if at else 0)
        raise CallerError(f"{source}:{line}: the file begins like JSON, but is {e.remark}") from e
    if not isinstance(values, dict) or not fastjson.size_within(values, fastjson.MAX_VALUES):
        raise CallerError(f"{source}: write one JSON object with the keys and their values")
    known = {_folded(key): key for key in (*ProxyConfig.known_keys(), *_TLS_NAMES, *INERT)}
    return [
        Property(
            known.get(_folded(key)) or key,
            value if isinstance(value, str) else json.dumps(value),
            _line(text, _position(text, key)),
        )
        for key, value in values.items()
        if value is not None
    ]


def _folded(key: str) -> str:
    return re.sub("[-_]", "", key).lower()


def _position(text: str, key: str) -> int:
    """Return where a key is set, ignoring lines that are commented out."""
    found = re.search(rf"""(?m)^(?![ \t]*//).*?\b{re.escape(key)}["']?\s*:""", text)
    return found.start() if found else 0


def _line(text: str, position: int) -> int:
    return text.count("\n", 0, position) + 1

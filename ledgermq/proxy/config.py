"""The configuration of mqproxy: the keys of upstream's rmq-proxy.json that apply here.

A file has lines `key = value`, or is upstream's JSON.
"""

import json
import os
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final, override

from ledgermq.base.config import values as v
from ledgermq.base.config.keys import Apply, key, keys_of
from ledgermq.base.config.properties import DEFAULT, NOT_UTF8, Property, check_utf8, parse_all
from ledgermq.base.errors import CallerError
from ledgermq.base.net.addresses import (
    checked_address,
    is_host,
    split_name_servers,
    without_brackets,
)
from ledgermq.process.configuration import OnePortConfig
from ledgermq.process.reading import ConfigReader, Reading
from ledgermq.process.user_keys import OPTIONAL_READERS, UserKeys
from ledgermq.remoting import fastjson
from ledgermq.remoting.acl.white_addresses import WhiteAddresses
from ledgermq.remoting.proxy_header import NO_BALANCERS, read_balancers

from .http2.limits import Limits
from .keys_without_effect import INERT

# Java clients with the VIP channel dial a port that is so much lower than the route's.
VIP_OFFSET: Final = 2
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
# JSON may start with comments. With "#" it is invalid, but must not pass for a properties file.
_JSON_START: Final = re.compile(r"(?:\s|(?://|#).*+)*+(?:\{|/\*)")
# A comment, or else a quoted text or a single character.
_JSON_PART: Final = re.compile(
    r"""(?://|#).*|/\*(?s:.*?)\*/|(?P<value>(["'])(?:\\.|(?!\2).)*+\2?|.)"""
)


def check_mode(mode: str) -> None:
    """Raise ValueError for another mode than "cluster"."""
    if mode.lower() == "local":
        raise ValueError(
            "is 'local', a broker inside the process of mqproxy. Here brokers are processes of"
            " their own: start one with mqbroker, and mqproxy with -n or the mode 'cluster'"
        )
    if mode.lower() != "cluster":
        raise ValueError(f"is {mode!r}; write cluster")


def _optional_text(text: str) -> str:
    return text


def _read_group_ports(text: str) -> dict[str, int]:
    """Return the port of each broker group; raise ValueError if one is malformed or not unique."""
    items = re.findall(r"[^;,\s]+", text)
    ports = dict(checked_address(item, "RaftNode00:8080;RaftNode01:8090") for item in items)
    if len(set(ports.values())) < len(items):
        raise ValueError("names a broker group or a port twice")
    return ports


@dataclass(frozen=True, kw_only=True)
class ProxyConfig(UserKeys, OnePortConfig):
    """All keys that have an effect; docs/config.md lists them.

    Times are in milliseconds and sizes in bytes, unless the name says otherwise.
    """

    PROGRAM = "mqproxy"
    INERT = INERT
    MAY_BE_EMPTY = (*OPTIONAL_READERS, _optional_text)

    grpc_server_port: int = key(
        "grpcServerPort", v.exactly(0, 65535), 8081, "Where clients connect", important=True,
        apply=Apply.PORT,
    )  # fmt: skip
    namesrv_addr: str = key(
        "namesrvAddr", v.checked(split_name_servers), "localhost:9876",
        "The name servers", important=True,
    )  # fmt: skip
    rocketmq_cluster_name: str = key(
        "rocketMQClusterName", v.text, "DefaultCluster",
        "The brokers' `brokerClusterName`. `mqproxy` asks its broker groups for the settings of"
        " consumer groups; if it has none, all broker groups", important=True, apply=Apply.IDENTITY,
    )  # fmt: skip
    proxy_mode: str = key(
        "proxyMode", v.checked(check_mode), "cluster",
        "The only one, as `-pm cluster`: a broker is always a process of its own",
    )  # fmt: skip
    enable_grpc: bool = key(
        "enableGrpc", v.boolean, True, "Serve gRPC clients", apply=Apply.RESTRICTS,
    )  # fmt: skip
    enable_remoting_relay: bool = key(
        "enableRemotingRelay", v.boolean, False,
        "Serve classic clients too, as their name server and broker", important=True,
    )  # fmt: skip
    remoting_listen_port: int = key(
        "remotingListenPort", v.exactly(0, 65535), 8080,
        "The relay's port as a name server, and for the first broker group", apply=Apply.PORT,
    )  # fmt: skip
    remoting_access_addr: str = key(
        "remotingAccessAddr", _optional_text, "",
        "`HOST` or `HOST:PORT` at which clients reach that port. By default, the local address of"
        " each client's connection", apply=Apply.HOST,
    )  # fmt: skip
    remoting_group_ports: str = key(
        "remotingGroupPorts", _optional_text, "",
        "The relay's port for each broker group, as `RaftNode00:8080;RaftNode01:8090`. By default"
        " they are 10 apart, and the name servers store their order", apply=Apply.PORT,
    )  # fmt: skip
    grpc_client_idle_time_mills: int = key(
        "grpcClientIdleTimeMills", v.exactly(1000), 120_000,
        "A connection without a call is closed after this time",
    )  # fmt: skip
    grpc_max_concurrent_calls_per_connection: int = key(
        "grpcMaxConcurrentCallsPerConnection", v.exactly(1), 10_000,
        "Further calls wait. A FIFO push consumer has one for each queue",
    )  # fmt: skip
    max_clients: int = key(
        "maxClients", v.exactly(1), 10_000,
        "Maximum number of producers and consumers; further ones get code 42900. Each producer has"
        " its own connections to the brokers", apply=Apply.RESTRICTS,
    )  # fmt: skip
    proxy_protocol_trusted_addresses: str = key(
        "proxyProtocolTrustedAddresses", v.checked(read_balancers), NO_BALANCERS,
        "Load balancers whose PROXY header is believed, as `10.0.0.5;10.0.1.*`",
        apply=Apply.RESTRICTS,
    )  # fmt: skip
    max_partial_request_bytes: int = key(
        "maxPartialRequestBytes", v.exactly(64 << 20), 256 << 20,
        "Messages that are partly received, over all connections; long ones wait for room",
    )  # fmt: skip
    max_unread_answer_bytes: int = key(
        "maxUnreadAnswerBytes", v.exactly(64 << 20), 256 << 20,
        "Responses that clients have not read, over all connections; one that reads nothing is"
        " disconnected",
    )  # fmt: skip
    max_message_size: int = key(
        "maxMessageSize", v.exactly(1, 128 << 20), 4 << 20, "Maximum size of a body",
        apply=Apply.RESTRICTS,
    )  # fmt: skip
    enable_message_body_empty_check: bool = key(
        "enableMessageBodyEmptyCheck", v.boolean, True, "Messages without a body are rejected",
    )  # fmt: skip
    max_user_property_size: int = key(
        "maxUserPropertySize", v.exactly(1, 1 << 20), 16 << 10,
        "Maximum size of a message's properties", apply=Apply.RESTRICTS,
    )  # fmt: skip
    user_property_max_num: int = key(
        "userPropertyMaxNum", v.exactly(0), 128, "Maximum number of properties",
        apply=Apply.RESTRICTS,
    )  # fmt: skip
    max_message_group_size: int = key(
        "maxMessageGroupSize", v.exactly(0), 64, "The name of a message group must be shorter",
        apply=Apply.RESTRICTS,
    )  # fmt: skip
    enable_topic_message_type_check: bool = key(
        "enableTopicMessageTypeCheck", v.boolean, True,
        "Messages of another type than their topic's are rejected",
    )  # fmt: skip
    max_delay_time_mills: int = key(
        "maxDelayTimeMills", v.exactly(0, 2**63 - 1), 24 * _HOUR_MS,
        "Maximum delay of a message; 0: the brokers decide",
    )  # fmt: skip
    max_transaction_recovery_second: int = key(
        "maxTransactionRecoverySecond", v.exactly(0), 3600,
        "Maximum time until the first transaction check",
    )  # fmt: skip
    default_invisible_time_mills: int = key(
        "defaultInvisibleTimeMills", v.exactly(1000), 30_000,
        "How long a push consumer has a message before it must be renewed; also the length of the"
        " first two renewals. Later ones are twice as long",
    )  # fmt: skip
    min_invisible_time_mills_for_recv: int = key(
        "minInvisibleTimeMillsForRecv", v.exactly(0), 10_000,
        "Minimum invisible time of a simple consumer",
    )  # fmt: skip
    max_invisible_time_mills: int = key(
        "maxInvisibleTimeMills", v.exactly(1000), 12 * _HOUR_MS, "Maximum invisible time",
    )  # fmt: skip
    enable_proxy_auto_renew: bool = key(
        "enableProxyAutoRenew", v.boolean, True,
        "A message that a push consumer still handles is renewed",
    )  # fmt: skip
    renew_ahead_time_millis: int = key(
        "renewAheadTimeMillis", v.exactly(100), 20_000,
        "How long before its invisible time ends a message is renewed",
    )  # fmt: skip
    renew_max_time_millis: int = key(
        "renewMaxTimeMillis", v.exactly(0), 3 * _HOUR_MS,
        "After this time a message is no longer renewed, and is delivered again",
    )  # fmt: skip
    grpc_client_producer_max_attempts: int = key(
        "grpcClientProducerMaxAttempts", v.exactly(1), 3, "How often producers try to send",
    )  # fmt: skip
    grpc_client_producer_backoff_initial_millis: int = key(
        "grpcClientProducerBackoffInitialMillis", v.exactly(1), 10, "Their initial backoff",
    )  # fmt: skip
    grpc_client_producer_backoff_max_millis: int = key(
        "grpcClientProducerBackoffMaxMillis", v.exactly(1), 1000, "Their maximum backoff",
    )  # fmt: skip
    grpc_client_producer_backoff_multiplier: int = key(
        "grpcClientProducerBackoffMultiplier", v.exactly(1), 2, "The backoff's multiplier",
    )  # fmt: skip
    grpc_client_consumer_max_long_polling_timeout_millis: int = key(
        "grpcClientConsumerMaxLongPollingTimeoutMillis", v.exactly(0), 20_000,
        "How long a receive waits for messages",
    )  # fmt: skip
    grpc_client_consumer_long_polling_batch_size: int = key(
        "grpcClientConsumerLongPollingBatchSize", v.exactly(1, 32), 32,
        "Maximum number of messages of a receive. With 32, a fast, unordered push consumer gets up"
        " to 128 from a backlog",
    )  # fmt: skip

    @property
    @override
    def has_accounts(self) -> bool:
        return self.acl_enable or self.authentication_enabled

    @property
    @override
    def port(self) -> int:
        return self.grpc_server_port if self.enable_grpc else self.remoting_listen_port

    @property
    def access_address(self) -> tuple[str, int]:
        """Host and port in `remoting_access_addr`; the host may be ""."""
        host = without_brackets(self.remoting_access_addr)
        if not host or is_host(host):
            return host, self.remoting_listen_port
        return checked_address(self.remoting_access_addr, "192.0.2.7 or 192.0.2.7:18080")

    @property
    def group_ports(self) -> dict[str, int]:
        """The ports in `remoting_group_ports`, by broker group."""
        return _read_group_ports(self.remoting_group_ports)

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


def default_file(env: Mapping[str, str] = os.environ) -> Path | None:
    """Return the file that upstream's proxy reads without an option, if it exists."""
    home = env.get("ROCKETMQ_HOME")
    return next(Path(home).glob("conf/rmq-proxy.json"), None) if home else None


def relay_keys(port: str | None, *, has_file: bool) -> dict[str, str]:
    """Return the keys that the option --remoting-port stands for."""
    if not port:
        return {}
    keys = {"enableRemotingRelay": "true", "remotingListenPort": port}
    return keys if has_file else keys | {"enableGrpc": "false"}


def read_config(
    path: Path | None, overrides: Mapping[str, str], env: Mapping[str, str] = os.environ
) -> Reading[ProxyConfig]:
    """Read a proxy.conf or an rmq-proxy.json, see `ConfigReader`."""
    reading = ConfigReader(ProxyConfig, path, overrides, env, parse).read(INERT)
    config = reading.config
    if config.tls["tls.server.mode"] == "disabled" and not config.tls.is_set("tls.server.mode"):
        # Most clients use TLS by default, and check no certificate. Brokers do not.
        enabled = config.tls["tls.enable"] or "false"
        config.tls.add(
            {"tls.server.mode": ("permissive", DEFAULT), "tls.enable": (enabled, DEFAULT)}
        )
    if config.enable_remoting_relay:
        reading.problems.extend(
            f"{reading.place(n)}: {text}" for n, text in _relay_problems(config)
        )
    elif not config.enable_grpc:
        reading.problems.append(
            f"{reading.place('enable_grpc')}: enableGrpc=false needs enableRemotingRelay=true"
        )
    else:
        reading.warnings.extend(
            f"{config.sources[name]}: key {k.name} has no effect without enableRemotingRelay=true"
            for name, k in keys_of(ProxyConfig).items()
            if name.startswith("remoting_") and name in config.sources
            if "enable_remoting_relay" not in config.sources
        )
    return reading


def _relay_problems(config: ProxyConfig) -> Iterator[tuple[str, str]]:
    """Yield fields with their problems. Files that do not enable the relay may have any values."""
    ports = {config.remoting_listen_port}
    try:
        ports.update(config.group_ports.values())
    except ValueError as e:
        yield "remoting_group_ports", f"remotingGroupPorts {e}"
    try:
        _ = config.access_address
    except ValueError as e:
        yield "remoting_access_addr", f"remotingAccessAddr {e}"
    if any(port <= VIP_OFFSET or port - VIP_OFFSET in ports for port in ports):
        yield (
            "remoting_listen_port",
            f"the relay also listens {VIP_OFFSET} below each of its ports {sorted(ports)}. Choose"
            " ports such as 8080 and 8090",
        )


def parse(text: str, source: str) -> tuple[list[Property], list[str]]:
    """Parse the text of a file of either kind, as `parse_all` does.

    Keys for TLS get the names that all servers here know.

    Raises:
        CallerError: its JSON is malformed.
    """
    is_json = _JSON_START.match(text)
    found, problems = (_parse_json(text, source), []) if is_json else parse_all(text, source)
    return [p._replace(key=_TLS_NAMES.get(p.key, p.key)) for p in found], problems


def _parse_json(text: str, source: str) -> list[Property]:
    """Parse JSON as upstream's fastjson does: with comments, and keys in any case."""
    for found in _JSON_PART.finditer(text):
        if found["value"] and NOT_UTF8.search(found[0]):
            check_utf8(found[0], source, _line(text, found.start()))
    try:
        values = fastjson.loads(text)
    except fastjson.FastJsonError as e:
        at = re.search(r"at character (\d+)", e.remark)
        line = _line(text, int(at[1]) if at else 0)
        raise CallerError(f"{source}:{line}: the file starts like JSON, but is {e.remark}") from e
    if not isinstance(values, dict) or not fastjson.size_within(values, fastjson.MAX_VALUES):
        raise CallerError(f"{source}: write one JSON object with the keys and their values")
    known = {_folded(name): name for name in (*ProxyConfig.known_keys(), *_TLS_NAMES, *INERT)}
    return [
        Property(
            known.get(_folded(name)) or name,
            value.strip() if isinstance(value, str) else json.dumps(value),
            _line(text, _position(text, name)),
        )
        for name, value in values.items()
        if value is not None
    ]


def _folded(name: str) -> str:
    return re.sub("[-_]", "", name).lower()


def _position(text: str, name: str) -> int:
    """Return where a key is set, ignoring lines that are commented out."""
    found = re.search(rf"""(?m)^(?![ \t]*//).*?\b{re.escape(name)}["']?\s*:""", text)
    return found.start() if found else 0


def _line(text: str, position: int) -> int:
    return text.count("\n", 0, position) + 1

"""The name server's configuration: upstream's keys, with upstream's defaults."""

import os
from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import override

from ledgermq.base.config import values as v
from ledgermq.base.config.keys import Apply, key
from ledgermq.base.config.paths import path_of
from ledgermq.base.config.properties import COMMAND_LINE
from ledgermq.base.net.addresses import is_loopback
from ledgermq.process.configuration import OnePortConfig
from ledgermq.process.reading import ConfigReader, Reading
from ledgermq.process.user_keys import OPTIONAL_READERS, InnerKeys

_POOLS = "one event loop serves every request"
_JAVA_IO = "asyncio manages the sockets"

# Upstream's keys without effect here -> the reason.
INERT: dict[str, str] = {
    "clientRequestThreadPoolNums": _POOLS,
    "clientRequestThreadPoolQueueCapacity": _POOLS,
    "defaultThreadPoolNums": _POOLS,
    "defaultThreadPoolQueueCapacity": _POOLS,
    "serverWorkerThreads": _POOLS,
    "serverCallbackExecutorThreads": _POOLS,
    "serverSelectorThreads": _POOLS,
    "serverOnewaySemaphoreValue": _POOLS,
    "serverAsyncSemaphoreValue": _POOLS,
    "serverSocketSndBufSize": _JAVA_IO,
    "serverSocketRcvBufSize": _JAVA_IO,
    "serverSocketBacklog": _JAVA_IO,
    "serverPooledByteBufAllocatorEnable": _JAVA_IO,
    "useEpollNativeSelector": _JAVA_IO,
    "writeBufferHighWaterMark": _JAVA_IO,
    "writeBufferLowWaterMark": _JAVA_IO,
    "unRegisterBrokerQueueCapacity": "brokers are unregistered immediately, without a queue",
    "clusterTest": "unknown topics are not looked up at another name server",
    "productEnvName": "only used with clusterTest",
    "supportActingMaster": "a DLedger group elects a leader, no follower acts as master",
    "notifyMinBrokerIdChanged": "only for groups with an acting master",
    "enableControllerInNamesrv": "a DLedger group needs no controller",
    "rocketmqHome": "no file is read from there",
}


@dataclass(frozen=True, kw_only=True)
class NamesrvConfig(InnerKeys, OnePortConfig):
    """All keys that have an effect; docs/config.md is generated from this class."""

    PROGRAM = "mqnamesrv"
    INERT = INERT
    MAY_BE_EMPTY = OPTIONAL_READERS

    listen_port: int = key(
        "listenPort", v.exactly(0, 65535), 9876, "TCP port; 0 means any free port", important=True,
        apply=Apply.PORT,
    )  # fmt: skip
    tools_listen_port: int = key(
        "toolsListenPort", v.exactly(0, 65535), 0,
        "A second port (not in RocketMQ), for web consoles and monitors: it shows each broker group"
        " under one name. Producers lose their failover there. 0 opens none, and a taken port is"
        " reported in the log", apply=Apply.PORT,
    )  # fmt: skip
    kv_config_path: str = key(
        "kvConfigPath", v.checked(path_of), "~/namesrv/kvConfig.json",
        "The file kvConfig.json, which keeps the values of `mqadmin updateKvConfig`",
        important=True, apply=Apply.PATH,
    )  # fmt: skip
    config_store_path: str = key(
        "configStorePath", v.checked(path_of), "~/namesrv/namesrv.properties",
        "File that `mqadmin updateNamesrvConfig` rewrites; with `-c FILE`, it is FILE",
        important=True, apply=Apply.PATH,
    )  # fmt: skip
    scan_not_active_broker_interval: int = key(
        "scanNotActiveBrokerInterval", v.exactly(100), 5000,
        "Milliseconds between two scans for silent brokers; an expired broker can stay in routes"
        " for up to this time", live=True,
    )  # fmt: skip
    order_message_enable: bool = key(
        "orderMessageEnable", v.boolean, False,
        "Routes include the order configuration of their topic", live=True,
    )  # fmt: skip
    return_order_topic_config_to_broker: bool = key(
        "returnOrderTopicConfigToBroker", v.boolean, True,
        "Replies to registrations include ORDER_TOPIC_CONFIG", live=True,
    )  # fmt: skip
    enable_all_topic_list: bool = key(
        "enableAllTopicList", v.boolean, True,
        "Serve the list of all topics (`mqadmin topicList`); false hides topic names from clients",
        live=True,
    )  # fmt: skip
    enable_topic_list: bool = key(
        "enableTopicList", v.boolean, True,
        "Serve the lists of a cluster's topics, of system topics and of unit topics", live=True,
    )  # fmt: skip
    need_wait_for_service: bool = key(
        "needWaitForService", v.boolean, False,
        "Refuse route requests during `waitSecondsForService`. Otherwise a client could mistake a"
        " name server without registered brokers for an empty cluster", live=True,
    )  # fmt: skip
    wait_seconds_for_service: int = key(
        "waitSecondsForService", v.exactly(0), 45,
        "Seconds after the start during which `needWaitForService` applies", live=True,
    )  # fmt: skip
    delete_topic_with_broker_registration: bool = key(
        "deleteTopicWithBrokerRegistration", v.boolean, False,
        "A leader's registration removes the topics that it does not contain", live=True,
    )  # fmt: skip
    server_channel_max_idle_time_seconds: int = key(
        "serverChannelMaxIdleTimeSeconds", v.exactly(0), 120,
        "Seconds without data after which a connection is closed; 0 for never",
    )  # fmt: skip
    max_brokers: int = key(
        "maxBrokers", v.exactly(1), 10_000,
        "Limit on broker addresses (not in RocketMQ)", live=True,
    )  # fmt: skip
    max_topics: int = key(
        "maxTopics", v.exactly(1), 100_000, "Limit on topics (not in RocketMQ)", live=True,
    )  # fmt: skip
    max_kv_entries: int = key(
        "maxKvEntries", v.exactly(1), 10_000,
        "Limit on key-value pairs (not in RocketMQ)", live=True,
    )  # fmt: skip
    max_partial_request_bytes: int = key(
        "maxPartialRequestBytes", v.exactly(64 << 20), 256 << 20,
        "Limit on partly received requests over all connections (not in RocketMQ); large ones"
        " wait, and a client that does not finish its own is disconnected",
    )  # fmt: skip
    max_unread_answer_bytes: int = key(
        "maxUnreadAnswerBytes", v.exactly(64 << 20), 256 << 20,
        "Limit on responses that clients have not read, on all connections (not in RocketMQ); a"
        " client that reads nothing is disconnected",
    )  # fmt: skip
    write_alias_enable: bool = key(
        "writeAliasEnable", v.boolean, True,
        "Routes include write aliases (not in RocketMQ), through which followers accept sends, so"
        " that clients do not notice that a leader died", live=True,
    )  # fmt: skip
    config_black_list: str = key(
        "configBlackList", v.text, "configBlackList;configStorePath;kvConfigPath",
        "Keys, joined by `;`, that `mqadmin updateNamesrvConfig` may not change",
    )  # fmt: skip

    @property
    @override
    def port(self) -> int:
        return self.listen_port

    @property
    @override
    def has_accounts(self) -> bool:
        return self.acl_enable or self.inner_client_authentication_credentials is not None

    @property
    def is_open(self) -> bool:
        """Whether a stranger on another machine can change routes."""
        tls = self.tls["tls.server.mode"], self.tls["tls.server.need.client.auth"]
        is_reached = bool(self.bind_address) and not is_loopback(self.bind_address)
        return is_reached and not self.has_accounts and tls != ("enforcing", "require")

    @property
    def how_to_change(self) -> str:
        """How to change a key that cannot be changed at runtime, as the end of a sentence."""
        path = self.config_store_path
        was_read = self.sources.get("config_store_path") == COMMAND_LINE
        option = "" if was_read else f" with -c {path}"
        return f"change it in {path} and restart the name server{option}"

    def is_blacklisted(self, name: str) -> bool:
        """Return True if request 318 may not change the key."""
        return name in {k.strip() for k in self.config_black_list.split(";")}


def read_config(path: Path | None, env: Mapping[str, str] = os.environ) -> Reading[NamesrvConfig]:
    """Read a namesrv.conf, see `ConfigReader`."""
    reading = ConfigReader(NamesrvConfig, path, {}, env).read(INERT)
    if path is None:
        return reading
    # As in upstream, request 318 rewrites this file whatever `configStorePath` says, so that the
    # next start reads the changes.
    sources = {**reading.config.sources, "config_store_path": COMMAND_LINE}
    config = replace(reading.config, config_store_path=str(path), sources=sources)
    return replace(reading, config=config)

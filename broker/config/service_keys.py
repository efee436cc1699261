"""Keys for a broker's names and addresses, and for how it serves clients and peers."""

# ruff: noqa: RUF009 (a call of key() makes a field)

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from ledgermq.base.config import values as v
from ledgermq.base.config.keys import Apply, key
from ledgermq.base.config.paths import path_of

from .inert_keys import Inert

KIB = 1 << 10
MIB = 1 << 20
DEFAULT_DELAY_LEVELS = "1s 5s 10s 30s 1m 2m 3m 4m 5m 6m 7m 8m 9m 10m 20m 30m 1h 2h"
GROUP_ONLY = Inert(standalone="only a node of a group (enableDLegerCommitLog=true) has peers")
_REPLICATION = Inert(group="DLedger replicates the log; there is no separate HA channel")


@dataclass(frozen=True, kw_only=True)
class ServiceKeys:
    """A part of `BrokerConfig`."""

    broker_cluster_name: str = key(
        "brokerClusterName", v.text, "DefaultCluster", "Name of the cluster, shown by clusterList",
        important=True, apply=Apply.IDENTITY,
    )  # fmt: skip
    broker_name: str = key(
        "brokerName", v.name, "", "Name in routes; the same on every peer of a group",
        default="in a group dLegerGroup, else the hostname", important=True, apply=Apply.IDENTITY,
    )  # fmt: skip
    broker_id: int = key(
        "brokerId", v.integer(-1), 0, "Id in routes: 0 for a master, 1 and up for its slaves",
        important=True,
        inert=Inert(
            group="the leader's id is 0, a follower's is the number in its dLegerSelfId + 1"
        ), apply=Apply.IDENTITY,
    )  # fmt: skip
    broker_role: str = key(
        "brokerRole", v.choice("ASYNC_MASTER", "SYNC_MASTER", "SLAVE"), "ASYNC_MASTER",
        "ASYNC_MASTER; SYNC_MASTER: waits until inSyncReplicas brokers have a message; or"
        " SLAVE: copies the master of the same brokerName", important=True,
        inert=Inert(group="an election decides the role: leader or follower"), apply=Apply.IDENTITY,
    )  # fmt: skip
    broker_ip1: str = key(
        "brokerIP1", v.client_host, "", "Address or host name that clients connect to",
        default="bindAddress, else the address from which this machine reaches its name servers"
        " and peers; it is looked up again", important=True, apply=Apply.HOST,
    )  # fmt: skip
    listen_port: int = key(
        "listenPort", v.exactly(3, 65535), 10911,
        "Port for clients; the broker also opens listenPort - 2, the VIP channel of old clients",
        important=True, apply=Apply.PORT,
    )  # fmt: skip
    ha_listen_port: int = key(
        "haListenPort", v.exactly(0, 65535), 0,
        "Port on which a master serves its slaves",
        default="listenPort + 1", inert=_REPLICATION, apply=Apply.PORT,
    )  # fmt: skip
    in_sync_replicas: int = key(
        "inSyncReplicas", v.integer(1, 16), 2,
        "SYNC_MASTER: number of brokers, master included, that must have a message before its send"
        " gets SEND_OK. Until a first slave has connected, the master alone is enough",
        inert=_REPLICATION, live=True,
    )  # fmt: skip
    ha_slave_fallbehind_max: int = key(
        "haSlaveFallbehindMax", v.integer(1), 256 * MIB,
        "SYNC_MASTER: a slave that lacks more does not count; with too few others the result is"
        " SLAVE_NOT_AVAILABLE", unit="bytes", inert=_REPLICATION, live=True,
    )  # fmt: skip
    slave_timeout_ms: int = key(
        "slaveTimeout", v.integer(1), 3000,
        "SYNC_MASTER: maximum wait for slaves. Then the result is FLUSH_SLAVE_TIMEOUT; the message"
        " is kept", unit="ms", inert=_REPLICATION, live=True,
    )  # fmt: skip
    slave_read_enable: bool = key(
        "slaveReadEnable", v.boolean, False,
        "Send consumers that read old messages to a slave (whichBrokerWhenConsumeSlowly of their"
        " group). While the master is away, slaves serve all consumers, whatever is set",
        inert=Inert(group="a follower always serves pulls, of committed messages only"), live=True,
    )  # fmt: skip
    acl_enable: bool = key(
        "aclEnable", v.boolean, False,
        "Serve only the accounts and addresses of plain_acl.yml, which is in $ROCKETMQ_HOME/conf or"
        " beside the configuration file; see by-hand.md", important=True,
        apply=Apply.RESTRICTS,
    )  # fmt: skip
    namesrv_addr: tuple[str, ...] = key(
        "namesrvAddr", v.addresses, (), "Name servers, `host:port;host:port`",
        default="environment NAMESRV_ADDR", important=True, live=True,
    )  # fmt: skip
    fetches_name_servers: bool = key(
        "fetchNamesrvAddrByAddressServer", v.boolean, False,
        "Without `namesrvAddr`, fetch the name servers from `addressServerUrl`",
    )  # fmt: skip
    looks_up_name_servers: bool = key(
        "fetchNameSrvAddrByDnsLookup", v.boolean, False,
        "Register at every address of each host name in `namesrvAddr`, and follow changes in DNS",
    )  # fmt: skip
    fetch_name_servers_interval_ms: int = key(
        "fetchNamesrvAddrInterval", v.integer(10), 10_000,
        "Time between two requests to `addressServerUrl`, or two look-ups in DNS", unit="ms",
    )  # fmt: skip
    address_server_url: str = key(
        "addressServerUrl", v.url, "",
        "An HTTP URL that returns `host:port;host:port`. A URL as `namesrvAddr` sets both keys",
        default="`-Drocketmq.namesrv.domain` in JAVA_OPT", ours=True,
    )  # fmt: skip
    max_message_size: int = key(
        "maxMessageSize", v.integer(1, 15 * MIB), 4 * MIB, "Maximum body size of a message",
        unit="bytes", live=True, apply=Apply.RESTRICTS,
    )  # fmt: skip
    auto_create_topic_enable: bool = key(
        "autoCreateTopicEnable", v.boolean, True, "A send to an unknown topic creates the topic",
        live=True, apply=Apply.RESTRICTS,
    )  # fmt: skip
    auto_create_subscription_group: bool = key(
        "autoCreateSubscriptionGroup", v.boolean, True,
        "A request of an unknown consumer group creates the group", live=True,
        apply=Apply.RESTRICTS,
    )  # fmt: skip
    default_topic_queue_nums: int = key(
        "defaultTopicQueueNums", v.integer(1, 4096), 8,
        "Maximum number of queues of an auto-created topic", unit="queues", live=True,
    )  # fmt: skip
    cluster_topic_enable: bool = key(
        "clusterTopicEnable", v.boolean, True, "The topic named like the cluster is writable",
    )  # fmt: skip
    broker_topic_enable: bool = key(
        "brokerTopicEnable", v.boolean, True, "The topic named like the broker is writable",
    )  # fmt: skip
    broker_permission: int = key(
        "brokerPermission", v.integer(0, 7), 6, "Permission bits of the whole broker: 4 read,"
        " 2 write", live=True, apply=Apply.RESTRICTS,
    )  # fmt: skip
    enable_property_filter: bool = key(
        "enablePropertyFilter", v.boolean, True,
        "Serve SQL92 filters. In RocketMQ they are off by default; here a consumer with such a"
        " filter works without a setting", live=True,
    )  # fmt: skip
    store_reply_message_enable: bool = key(
        "storeReplyMessageEnable", v.boolean, True,
        "Also store the replies to request messages, in the topic CLUSTER_REPLY_TOPIC", live=True,
    )  # fmt: skip
    lite_pull_message_enable: bool = key(
        "litePullMessageEnable", v.boolean, True,
        "Serve the pulls of lite pull consumers (request 361)",
    )  # fmt: skip
    long_polling_enable: bool = key(
        "longPollingEnable", v.boolean, True,
        "Hold an empty pull until a message arrives; otherwise for shortPollingTimeMills",
        live=True,
    )  # fmt: skip
    short_polling_time_ms: int = key(
        "shortPollingTimeMills", v.integer(1), 1000, "Maximum hold without long polling", unit="ms",
        live=True,
    )  # fmt: skip
    access_message_in_memory_max_percent: int = key(
        "accessMessageInMemoryMaxRatio", v.integer(0, 100), 40,
        "A message is recent until the log has grown by this share of the machine's memory. With"
        " slaveReadEnable=true, consumers of older ones are sent to a slave",
        unit="percent",
    )  # fmt: skip
    max_transfer_bytes_in_memory: int = key(
        "maxTransferBytesOnMessageInMemory", v.integer(1, 8 * MIB), 256 * KIB,
        "Maximum size of one pull of recent messages", unit="bytes", live=True,
    )  # fmt: skip
    max_transfer_count_in_memory: int = key(
        "maxTransferCountOnMessageInMemory", v.integer(1), 256,
        "Maximum number of recent messages in one pull", unit="messages", live=True,
    )  # fmt: skip
    max_transfer_bytes_in_disk: int = key(
        "maxTransferBytesOnMessageInDisk", v.integer(1, 8 * MIB), 64 * KIB,
        "Maximum size of one pull of old messages", unit="bytes", live=True,
    )  # fmt: skip
    max_transfer_count_in_disk: int = key(
        "maxTransferCountOnMessageInDisk", v.integer(1), 8,
        "Maximum number of old messages in one pull", unit="messages", live=True,
    )  # fmt: skip
    pop_inflight_message_threshold: int = key(
        "popInflightMessageThreshold", v.integer(1), 10_000,
        "Maximum number of popped messages of a queue that a consumer group has not acknowledged;"
        " it gets no further ones", unit="messages", live=True,
    )  # fmt: skip
    priority_order_asc: bool = key(
        "priorityOrderAsc", v.boolean, True,
        "In a topic of type PRIORITY, a higher priority is more urgent; false: 0 is the most"
        " urgent", live=True,
    )  # fmt: skip
    register_name_server_period_ms: int = key(
        "registerNameServerPeriod", v.integer(10_000, 60_000), 30_000,
        "Time between registrations at the name servers; a change is registered at once", unit="ms",
        live=True,
    )  # fmt: skip
    register_broker_timeout_ms: int = key(
        "registerBrokerTimeoutMills", v.integer(1), 24_000,
        "Maximum wait for a name server's response to a registration",
        unit="ms", live=True,
    )  # fmt: skip
    metrics_exporter_type: str = key(
        "metricsExporterType", v.choice("DISABLE", "PROM", "OTLP_GRPC", "LOG"), "DISABLE",
        "PROM: serve metrics for Prometheus at http://HOST:metricsPromExporterPort/metrics. The"
        " other values serve none",
    )  # fmt: skip
    metrics_prom_exporter_port: int = key(
        "metricsPromExporterPort", v.exactly(1, 65535), 5557, "Port for these metrics. A taken port"
        " is reported in the log, and the broker runs without them", apply=Apply.PORT,
    )  # fmt: skip
    metrics_prom_exporter_host: str = key(
        "metricsPromExporterHost", v.metrics_host, "", "Address of this machine at which they are"
        " served", default="bindAddress", apply=Apply.HOST,
    )  # fmt: skip
    region_id: str = key(
        "regionId", v.text, "DefaultRegion", "MSG_REGION in send responses",
    )  # fmt: skip
    trace_on: bool = key(
        "traceOn", v.boolean, True, "TRACE_ON in send responses: clients may trace messages",
    )  # fmt: skip
    trace_topic_enable: bool = key(
        "traceTopicEnable", v.boolean, False, "Create the topic RMQ_SYS_TRACE_TOPIC",
    )  # fmt: skip
    message_delay_levels_ms: tuple[int, ...] = key(
        "messageDelayLevel", v.delay_levels, v.delay_levels(DEFAULT_DELAY_LEVELS),
        "Delays of level 1, 2, 3 …, separated by spaces; units s, m, h, d",
    )  # fmt: skip
    timer_wheel_enable: bool = key(
        "timerWheelEnable", v.boolean, True,
        "Accept messages with a delay in seconds or milliseconds, or with a time of delivery",
    )  # fmt: skip
    timer_max_delay_sec: int = key(
        "timerMaxDelaySec", v.integer(1), 259_200, "Maximum delay of such messages", unit="s",
        live=True,
    )  # fmt: skip
    recall_message_enable: bool = key(
        "recallMessageEnable", v.boolean, True, "Accept recalls of timer messages",
    )  # fmt: skip
    allow_recall_when_broker_not_writeable: bool = key(
        "allowRecallWhenBrokerNotWriteable", v.boolean, True,
        "Accept them also while brokerPermission has no write permission",
    )  # fmt: skip
    reject_transaction_message: bool = key(
        "rejectTransactionMessage", v.boolean, False, "Refuse messages of transactions", live=True,
        apply=Apply.RESTRICTS,
    )  # fmt: skip
    transaction_timeout_ms: int = key(
        "transactionTimeOut", v.integer(1), 6000,
        "When a transaction has been open for this long, the broker asks its producer for the"
        " outcome", unit="ms", live=True,
    )  # fmt: skip
    transaction_check_interval_ms: int = key(
        "transactionCheckInterval", v.integer(1), 30_000, "Time between two such checks", unit="ms",
        live=True,
    )  # fmt: skip
    transaction_check_max: int = key(
        "transactionCheckMax", v.integer(1), 15,
        "Maximum number of checks of a transaction. If it is still open after them, its message is"
        " moved to the topic TRANS_CHECK_MAX_TIME_TOPIC", live=True,
    )  # fmt: skip
    enable_dleger_commit_log: bool = key(
        "enableDLegerCommitLog", v.boolean, False,
        "true: a node of a DLedger group. false: a single master on a standalone commitlog",
        important=True, apply=Apply.IDENTITY,
    )  # fmt: skip
    config_black_list: tuple[str, ...] = key(
        "configBlackList", v.names, (), "Keys that updateBrokerConfig may not change, `a;b`",
    )  # fmt: skip
    dleger_group: str = key(
        "dLegerGroup", v.text, "", "Name of the Raft group", default="required in a group",
        important=True, inert=GROUP_ONLY, apply=Apply.IDENTITY,
    )  # fmt: skip
    dleger_peers: Mapping[str, v.Address] = key(
        "dLegerPeers", v.peers, dict, "Peers of the group, `n0-host:port;n1-host:port`",
        default="required in a group", important=True, inert=GROUP_ONLY, apply=Apply.IDENTITY,
    )  # fmt: skip
    dleger_self_id: str = key(
        "dLegerSelfId", v.peer_id, "", "This node's id in dLegerPeers",
        default="required in a group", important=True, inert=GROUP_ONLY, apply=Apply.IDENTITY,
    )  # fmt: skip
    preferred_leader_id: tuple[str, ...] = key(
        "preferredLeaderId", v.peer_ids, (), "Peers that should lead when they can, `n0;n1`",
        inert=GROUP_ONLY,
    )  # fmt: skip
    slow_leader_transfer_enable: bool = key(
        "slowLeaderTransferEnable", v.boolean, True,
        "A leader that is much slower than the other nodes gives leadership up. With `false` it is"
        " only reported; see failover.md", ours=True, inert=GROUP_ONLY,
    )  # fmt: skip
    group_address: str = key(
        "groupAddress", v.group_address, "",
        "`host:port` that reaches the broker group's leader, the same on all its nodes. Clients"
        " keep it after a failover. Without one of the next two keys it is a TCP load balancer; see"
        " failover.md", ours=True, inert=GROUP_ONLY,
    )  # fmt: skip
    group_address_command: str = key(
        "groupAddressCommand", v.command, "",
        "Moves groupAddress: the node runs it with the argument `up` while it leads, and else with"
        " `down`", ours=True, inert=GROUP_ONLY,
    )  # fmt: skip
    group_address_socket_dir: Path | None = key(
        "groupAddressSocketDir", path_of, None,
        "For nodes on one machine: they listen on the port of groupAddress together, and exchange"
        " that socket through this folder", ours=True, inert=GROUP_ONLY, apply=Apply.PATH,
    )  # fmt: skip
    group_address_socket_external: bool = key(
        "groupAddressSocketExternal", v.boolean, False,
        "For containers with separate networks: `mqaddress socket` opens that socket, in the"
        " container that publishes its port", ours=True, inert=GROUP_ONLY,
    )  # fmt: skip
    notify_consumer_ids_changed_enable: bool = key(
        "notifyConsumerIdsChangedEnable", v.boolean, True,
        "Notify a consumer group's members at once when they change", live=True,
    )  # fmt: skip
    channel_expired_timeout_ms: int = key(
        "channelExpiredTimeout", v.integer(1), 120_000,
        "A client without a heartbeat for this long is disconnected",
        unit="ms",
    )  # fmt: skip
    consumer_stuck_ms: int = key(
        "consumerStuckTimeMs", v.integer(90, 86_400_000), 45_000,
        "A queue that does not move for this long is stuck; increase it if handlers take longer",
        unit="ms", ours=True, live=True,
    )  # fmt: skip
    send_queue_capacity: int = key(
        "sendThreadPoolQueueCapacity", v.integer(1), 10_000,
        "Maximum number of sends that wait for their commit; others are rejected as 'busy'",
        unit="messages",
    )  # fmt: skip
    heartbeat_interval_ms: int = key(
        "heartbeatIntervalMs", v.integer(1, 60_000), 150, "Time between a leader's heartbeats",
        unit="ms", ours=True, inert=GROUP_ONLY,
    )  # fmt: skip
    election_timeout_min_ms: int = key(
        "electionTimeoutMinMs", v.integer(10, 600_000), 1000,
        "Minimum silence of the leader before an election. Change it node by node. If it is too"
        " low, a busy machine causes elections",
        unit="ms", ours=True, inert=GROUP_ONLY,
    )  # fmt: skip
    election_timeout_max_ms: int = key(
        "electionTimeoutMaxMs", v.integer(10, 600_000), 1800,
        "Maximum silence of the leader before an election; each follower waits for a random time"
        " between the two",
        unit="ms", ours=True, inert=GROUP_ONLY,
    )  # fmt: skip
    max_pending_send_bytes: int = key(
        "maxPendingSendBytes", v.integer(MIB), 64 * MIB,
        "Maximum size of all sends that wait for their commit; others are rejected as 'busy'",
        unit="bytes",
        ours=True,
    )  # fmt: skip
    max_partial_request_bytes: int = key(
        "maxPartialRequestBytes", v.integer(64 * MIB), 256 * MIB,
        "Bytes of requests that have begun to arrive, over all connections; those over 64 KiB wait"
        " for room, and a client that does not finish its own is disconnected", unit="bytes",
        ours=True,
    )  # fmt: skip
    max_unread_answer_bytes: int = key(
        "maxUnreadAnswerBytes", v.integer(64 * MIB), 256 * MIB,
        "Bytes of responses that clients have not read yet, over all connections; pulls over 64 KiB"
        " wait for room, and a client that reads nothing is disconnected", unit="bytes",
        ours=True,
    )  # fmt: skip
    peer_in_flight_bytes: int = key(
        "peerInFlightBytes", v.integer(64 * KIB), 8 * MIB,
        "Maximum of unacknowledged bytes for each follower. A low value slows distant followers",
        unit="bytes", ours=True, inert=GROUP_ONLY,
    )  # fmt: skip
    leader_wait_ms: int = key(
        "leaderWaitMs", v.integer(0, 60_000), 2000,
        "Maximum wait of a request while its group has no leader; clients wait 3 s for the result"
        " to a send",
        unit="ms", ours=True, inert=GROUP_ONLY,
    )  # fmt: skip
    offset_flush_interval_ms: int = key(
        "offsetFlushIntervalMs", v.integer(1, 60_000), 200,
        "Time between records of consumer offsets; a killed leader loses the offsets of that time",
        unit="ms", ours=True, inert=Inert(standalone="see flushConsumerOffsetInterval"),
    )  # fmt: skip

"""The Prometheus metrics of a broker, read from existing counters.

Names and labels: BrokerMetricsConstant and DefaultStoreMetricsConstant of RocketMQ 5.3. What
RocketMQ does not have begins with `ledgermq_`.
"""

from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass

from ledgermq.base import budget
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.consumers.health.metrics import add_consumer_groups
from ledgermq.broker.consumers.health.watch import ConsumerWatch
from ledgermq.broker.engine import Engine
from ledgermq.broker.lost_log import LostLog
from ledgermq.broker.state.clients import ClientTable
from ledgermq.broker.state.stats import StoreInfo
from ledgermq.broker.state.topics import is_retry, is_system
from ledgermq.process.metrics import Figures, Sample
from ledgermq.remoting.bodies import route
from ledgermq.remoting.bodies.route import (
    COMMIT_INDEX,
    LAST_INDEX,
    NODE,
    ROLE,
    TERM,
    match_indexes,
    presence,
)
from ledgermq.remoting.client_versions import version_text
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.headers.transaction import LateCommit
from ledgermq.remoting.names import DLQ_PREFIX, is_broker_group

# Language and version of a client.
_Program = tuple[str, int]

_MODES = {"CONSUME_ACTIVELY": "pull", "CONSUME_POP": "pop"}
_DISK = {"storage_type": "local", "storage_medium": "disk"}
# Key of a node's figures -> the name of its metric after `ledgermq_archive_`, and the meaning.
_ARCHIVE = {
    route.ARCHIVE_BEHIND_SECONDS: ("behind_seconds", "Age of the oldest entry not archived"),
    route.ARCHIVE_BEHIND_BYTES: ("behind_bytes", "Committed bytes of the log not archived"),
    route.ARCHIVE_GAPS: ("gaps", "Ranges of the log that were removed before they were archived"),
    route.ARCHIVE_GAP_BYTES: ("gap_bytes", "Bytes of the log in the archive's gaps"),
    route.ARCHIVE_FAILURES: ("failures_total", "Failed rounds of uploads or deletions"),
    route.ARCHIVE_UPLOADED_BYTES: ("uploaded_bytes_total", "Bytes put into the archive"),
}


@dataclass(frozen=True, slots=True)
class BrokerMetrics:
    """What the figures are read from.

    Attributes:
        store_info: returns the current figures of the log.
        node_state: returns the status of the broker's services.
    """

    config: BrokerConfig
    engine: Engine
    clients: ClientTable[Connection]
    store_info: Callable[[], Awaitable[StoreInfo]]
    node_state: Callable[[], Mapping[str, str]]
    consumer_watch: ConsumerWatch
    late_commits: Mapping[LateCommit, int]
    lost_log: LostLog

    async def collect(self) -> Figures:
        """Read all figures. Only a leader, or a master, knows consumers' lags for certain."""
        config = self.config
        figures = Figures(
            cluster=config.broker_cluster_name, node_type="broker", node_id=config.broker_name
        )
        await self._add_messages(figures)
        self._add_latencies(figures)
        await budget.pause()
        await self._add_clients(figures)
        await budget.pause()
        self._add_store(figures, await self.store_info())
        state = self.node_state()
        self._add_raft(figures, state)
        _add_archive(figures, state)
        if self.engine.node.ready:
            await add_consumer_groups(figures, config, self.consumer_watch, self.engine.reader)
        return figures

    async def _add_messages(self, figures: Figures) -> None:
        stats = self.engine.stats
        stored = stats.topic_puts.totals()
        figures.counter(
            "rocketmq_messages_in_total",
            "Messages stored",
            _samples(stored.items(), self._topic),
        )
        delivered = stats.group_gets.totals()
        figures.counter(
            "rocketmq_messages_out_total",
            "Messages delivered to consumers",
            _samples(delivered.items(), self._group_of),
        )
        figures.counter(
            "rocketmq_throughput_in_total",
            "Bytes of stored messages",
            _samples(stats.topic_put_bytes.totals().items(), self._topic),
        )
        figures.counter(
            "rocketmq_throughput_out_total",
            "Bytes of messages delivered to consumers",
            _samples(stats.group_get_bytes.totals().items(), self._group_of),
        )
        # 0 for the others: Prometheus sees no growth in the first value of a counter.
        given_up = dict.fromkeys(self.clients.consumer_groups(), 0)
        for topic, count in stored.items():
            if topic.startswith(DLQ_PREFIX):
                given_up[topic.removeprefix(DLQ_PREFIX)] = count
            await budget.pause()
        figures.counter(
            "rocketmq_send_to_dlq_messages_total",
            "Messages given up after their last delivery",
            _samples(given_up.items(), lambda group: {"consumer_group": group}),
        )
        figures.counter(
            "ledgermq_transaction_late_commits_total",
            "Commits that overruled a check's rollback, were refused, or have an unknown outcome",
            _samples(self.late_commits.items(), lambda result: {"result": result.value}),
        )

    def _add_latencies(self, figures: Figures) -> None:
        engine = self.engine
        # RocketMQ 5.2 to 5.3.3 append the unit, 5.1 does not.
        for name in ("rocketmq_rpc_latency_milliseconds", "rocketmq_rpc_latency"):
            figures.histogram(
                name,
                "Time from a send request to its acknowledgement, ms",
                engine.stats.send_latency,
                protocol_type="remoting",
                request_code="send_message_v2",
            )
        figures.histogram(
            "ledgermq_commit_latency_seconds",
            "Time from a write to the log until it is committed and readable",
            engine.commit_latency,
        )
        figures.histogram(
            "ledgermq_fsync_latency_seconds", "Duration of a log fsync", engine.fsync_latency
        )

    def _topic(self, topic: str) -> dict[str, str]:
        return {"topic": topic, "is_system": str(is_system(topic, self.config)).lower()}

    def _group_of(self, name: str) -> dict[str, str]:
        """Return the labels of a consumer group in a topic, from "topic@group"."""
        topic, _, group = name.partition("@")
        return self._topic(topic) | {
            "consumer_group": group,
            "is_retry": str(is_retry(topic)).lower(),
        }

    async def _add_clients(self, figures: Figures) -> None:
        producers: Counter[_Program] = Counter()
        for members in self.clients.all_producers().values():
            producers.update((member.language, member.version) for member in members)
            await budget.pause()
        figures.gauge(
            "rocketmq_producer_connections",
            "Connected producers",
            _samples(producers.items(), _program),
        )
        consumers: Counter[tuple[str, str, _Program]] = Counter()
        for name, group in self.clients.consumer_groups().items():
            consumers.update(
                (name, group.consume_type, (member.language, member.version))
                for member in group.clients().values()
            )
            await budget.pause()
        figures.gauge(
            "rocketmq_consumer_connections",
            "Connected consumers",
            _samples(consumers.items(), _consumer),
        )

    def _add_store(self, figures: Figures, info: StoreInfo) -> None:
        loss = self.lost_log.recent
        figures.gauge(
            "ledgermq_log_lost_bytes",
            "Committed bytes that a log which went back lacks; for an hour, or until confirmLoss",
            loss.earlier_pos - loss.first_pos if loss and not loss.is_known else 0,
        )
        config, now_ms = self.config, self.engine.wall_ms()
        kept_ms = now_ms - info.earliest_store_time_ms if info.earliest_store_time_ms > 0 else 0
        kept_bytes = info.max_physical_offset - info.min_physical_offset
        # RocketMQ 5.2 to 5.3.3 append the unit, 5.1 does not.
        for name in ("rocketmq_storage_size_bytes", "rocketmq_storage_size"):
            figures.gauge(name, "Bytes of the log", [(_DISK, kept_bytes)])
        reserve_time = "rocketmq_storage_message_reserve_time"
        for name in (f"{reserve_time}_milliseconds", reserve_time):
            figures.gauge(name, "Age of the oldest message, ms", [(_DISK, max(0, kept_ms))])
        figures.gauge(
            "rocketmq_storage_dispatch_behind_bytes",
            "Bytes of the log that are not in the queues yet",
            [(_DISK, info.dispatch_behind_bytes)],
        )
        figures.gauge(
            "rocketmq_processor_watermark",
            "Sends that wait for their commit",
            [({"processor": "send"}, info.pending_sends)],
        )
        figures.gauge(
            "rocketmq_broker_permission",
            "Permission bits: 4 read, 2 write",
            config.broker_permission,
        )
        metadata = self.engine.metadata
        figures.gauge(
            "rocketmq_topic_number", "Topics", len(metadata.topics) - metadata.has_parcels
        )
        figures.gauge("rocketmq_consumer_group_number", "Consumer groups", len(metadata.groups))
        figures.gauge(
            "ledgermq_disk_used_ratio", "Used share of the log's disk, 0 to 1", info.disk_used_ratio
        )
        figures.gauge(
            "ledgermq_disk_state",
            "1 for the state of the disk: fine, nearly_full, removing (young log files) or full",
            [({"state": info.disk_state}, 1)],
        )
        gauge = self.engine.gauge
        if topics := sorted({hold.topic for hold in gauge.action.warnings}):
            figures.gauge(
                "ledgermq_topic_held_bytes",
                "Bytes of a topic's unread messages that refuse its sends, or soon will",
                [({"topic": topic}, gauge.action.unread.sizes.get(topic, 0)) for topic in topics],
            )
        figures.gauge(
            "ledgermq_broker_ready",
            "1: takes messages, as the leader of a group or as a master",
            int(self.engine.node.ready),
        )

    def _add_raft(self, figures: Figures, state: Mapping[str, str]) -> None:
        if NODE not in state:
            return
        node = {"node": state[NODE]}
        for name, meaning, value in (
            ("is_leader", "1 on the leader", int(state[ROLE] == "LEADER")),
            ("term", "Number of the newest election", int(state[TERM])),
            ("last_index", "Last entry of this node's log", int(state[LAST_INDEX])),
            ("commit_index", "Last entry that a majority holds", int(state[COMMIT_INDEX])),
        ):
            figures.gauge(f"ledgermq_raft_{name}", meaning, [(node, value)])
        figures.gauge(
            "ledgermq_raft_match_index",
            "Of the leader: the last entry that a follower is known to share",
            [(node | {"peer": peer}, index) for peer, index in match_indexes(state).items()],
        )
        figures.gauge(
            "ledgermq_raft_member_present",
            "Of the leader: 1 if a voter responds and keeps up, 0 if it is down, slow or behind",
            [(node | {"peer": peer}, int(is_up)) for peer, is_up in presence(state).items()],
        )


def _add_archive(figures: Figures, state: Mapping[str, str]) -> None:
    for key, (name, meaning) in _ARCHIVE.items():
        if key in state:
            add = figures.counter if name.endswith("_total") else figures.gauge
            add(f"ledgermq_archive_{name}", meaning, int(state[key]))
    if (problem := state.get(route.ARCHIVE_PROBLEM)) is not None:
        figures.gauge(
            "ledgermq_archive_failing", "1: uploads or deletions fail", int(bool(problem))
        )
    if requests := state.get(route.ARCHIVE_REQUESTS):
        pairs = (pair.split(":") for pair in requests.split())
        figures.counter(
            "ledgermq_archive_requests_total",
            "Requests to the bucket or the folder",
            [({"operation": operation}, int(count)) for operation, count in pairs],
        )


def _samples[K](
    values: Iterable[tuple[K, int]], labels_of: Callable[[K], dict[str, str]]
) -> Iterator[Sample]:
    return ((labels_of(name), value) for name, value in values)


def _consumer(kind: tuple[str, str, _Program]) -> dict[str, str]:
    """Return the labels of a group's consumers of one kind."""
    group, consume_type, program = kind
    return {
        "consumer_group": group,
        "consume_mode": _MODES.get(consume_type, "push"),
        "is_system": str(is_broker_group(group)).lower(),
        **_program(program),
    }


def _program(program: _Program) -> dict[str, str]:
    """Return the labels of a client's program."""
    language, version = program
    return {
        "language": language.lower(),
        "version": version_text(version).lower(),
        "protocol_type": "remoting",
    }

"""Checks the features that a Java cluster uses: supported, needing care, or unsupported. No I/O.

Each check is a function from the cluster's state to findings.
"""

from collections.abc import Callable, Iterable, Iterator
from enum import StrEnum
from typing import Final, NamedTuple

from ledgermq.admin.cluster.facts import Broker, Cluster
from ledgermq.admin.cluster.uncounted import IN_ROCKSDB
from ledgermq.remoting.bodies.group import MAX_WAIT, MUTED, PRIORITY_FACTOR, SubscriptionGroupConfig
from ledgermq.remoting.bodies.registration import KEEP_UNREAD_FOR, RESERVE_TIME, TopicConfig
from ledgermq.remoting.names import HOLD_UNREAD


class Verdict(StrEnum):
    """Whether something can be migrated."""

    IMPOSSIBLE = "not possible"
    CARE = "needs care"
    FINE = "fine"


class Finding(NamedTuple):
    """What the cluster uses, the reason for the verdict, and what to do."""

    verdict: Verdict
    subject: str
    reason: str
    advice: str = ""


# Attribute of a topic -> the values that ledgermq supports.
_SERVED_VALUES: Final = {
    "message.type": ("UNSPECIFIED", "NORMAL", "FIFO", "DELAY", "TRANSACTION", "PRIORITY", "MIXED"),
    "queue.type": ("SimpleCQ",),
    "cleanup.policy": ("DELETE",),
}
# The features behind other attributes, by "name=value" or by name.
_FEATURES: Final = {
    "message.type=LITE": "lite topics (message.type=LITE)",
    "queue.type": "queues of batches",
    "cleanup.policy": "topics that keep only the last message of each key",
}
# Keys whose values clients notice -> the default of ledgermq and of RocketMQ.
_COPIED_KEYS: Final = {
    "messageDelayLevel": "1s 5s 10s 30s 1m 2m 3m 4m 5m 6m 7m 8m 9m 10m 20m 30m 1h 2h",
    "maxMessageSize": "4194304",
    "fileReservedTime": "72",
    "autoCreateTopicEnable": "true",
    "autoCreateSubscriptionGroup": "true",
    "priorityOrderAsc": "true",
}
# Maximum number of names in one line of the output.
_SHOWN = 5


def missing_feature(broker: Broker, topic: TopicConfig) -> str | None:
    """Return what ledgermq lacks for a topic, None if it can be created there."""
    if topic.topic_name in broker.static_topics:
        return "static topics, whose queues are numbered across brokers"
    # "message.type" names the feature better than the attributes that belong to it.
    for name, value in sorted(topic.attributes.items(), key=lambda a: a[0] not in _SERVED_VALUES):
        is_served = name in {HOLD_UNREAD, KEEP_UNREAD_FOR, RESERVE_TIME}
        if not is_served and value not in ("", *_SERVED_VALUES.get(name, ())):
            setting = f"{name}={value}"
            return _FEATURES.get(setting) or _FEATURES.get(name, f"topics with {setting}")
    return None


def _missing_attributes(group: SubscriptionGroupConfig) -> set[str]:
    return group.attributes.keys() - {PRIORITY_FACTOR, MAX_WAIT, MUTED, HOLD_UNREAD}


# --- checks ---------------------------------------------------------------------------------------


def topics(cluster: Cluster) -> Iterator[Finding]:
    """Yield findings on which topics ledgermq can and cannot create."""
    lacking: dict[str, set[str]] = {}
    names: set[str] = set()
    for broker in cluster.brokers:
        names.update(broker.topics)
        for name, topic in broker.topics.items():
            if feature := missing_feature(broker, topic):
                lacking.setdefault(feature, set()).add(name)
    for feature, found in sorted(lacking.items()):
        yield Finding(
            Verdict.IMPOSSIBLE,
            f"topics {_listed(found)}",
            f"ledgermq has no {feature}",
            "Leave them at the old brokers, or create them by hand as ordinary topics",
        )
    if movable := names.difference(*lacking.values()):
        groups = {
            n for b in cluster.brokers for n, g in b.groups.items() if not _missing_attributes(g)
        }
        yield Finding(
            Verdict.FINE,
            f"topics: {len(movable)}, consumer groups: {len(groups)}",
            "they are created with the same settings",
        )


def retention_times(cluster: Cluster) -> Iterator[Finding]:
    """Yield a finding for the topics that are copied without their `reserve.time`."""
    if names := {n for b in cluster.brokers for n, t in b.topics.items() if t.reserve_hours}:
        yield Finding(
            Verdict.CARE,
            f"{RESERVE_TIME} of topics {_listed(names)}",
            "it is not copied: Java applies it to tiered storage only, ledgermq to all messages",
            f"To apply it, set it after the move: mqadmin updateTopic -a +{RESERVE_TIME}=HOURS",
        )


def group_attributes(cluster: Cluster) -> Iterator[Finding]:
    """Yield findings for consumer groups that ledgermq rejects, such as groups of lite topics."""
    found = [
        g for broker in cluster.brokers for g in broker.groups.values() if _missing_attributes(g)
    ]
    if found:
        names = _listed(name for group in found for name in _missing_attributes(group))
        yield Finding(
            Verdict.IMPOSSIBLE,
            f"consumer groups {_listed(group.group_name for group in found)}",
            f"ledgermq has no group attributes {names}",
            "Leave them at the old brokers, or remove the attributes there",
        )


def rocksdb(cluster: Cluster) -> Iterator[Finding]:
    """Yield findings for undelivered messages that `drain` cannot count."""
    for kind in IN_ROCKSDB:
        if found := [broker.name for broker in cluster.brokers if broker.is_on(*kind.keys)]:
            yield Finding(
                Verdict.CARE,
                f"{kind.subject} at {_listed(found)}",
                "no request counts them, so ledgermq move drain cannot tell when a broker may stop",
                kind.next_step,
            )


def users(cluster: Cluster) -> Iterator[Finding]:
    """Yield findings for the users of RocketMQ 5.3 and later."""
    if names := [name for broker in cluster.brokers for name in broker.users]:
        yield Finding(
            Verdict.CARE,
            f"users {_listed(names)}",
            "ledgermq move copy copies them with their passwords and rules",
            "Give the new brokers the old ones' authenticationEnabled, authorizationEnabled,"
            " initAuthenticationUser and innerClientAuthenticationCredentials, and run the command"
            " as a Super user of both sides: docs/security.md",
        )


def features(cluster: Cluster) -> Iterator[Finding]:
    """Yield findings for broker features in use that ledgermq lacks or implements differently."""
    by_check: tuple[tuple[Callable[[Broker], bool], Finding], ...] = (
        (
            lambda b: b.is_on("enableLmq", "enableMultiDispatch"),
            Finding(
                Verdict.IMPOSSIBLE,
                "light queues (enableLmq, enableMultiDispatch)",
                "ledgermq has none",
                "Leave the programs that use them, such as MQTT, at the old brokers",
            ),
        ),
        (
            lambda b: b.config.get("filterServerNums", "0") != "0",
            Finding(
                Verdict.IMPOSSIBLE,
                "class filters (filterServerNums)",
                "ledgermq runs no code of consumers",
                "Filter by tag or by SQL92",
            ),
        ),
        (
            lambda b: bool(b.config.get("messageStorePlugIn")),
            Finding(
                Verdict.CARE,
                "tiered storage, or another plug-in of the store (messageStorePlugIn)",
                "ledgermq has an archive of its own, and cannot read these old messages",
                "Read them before the old brokers stop",
            ),
        ),
        (
            lambda b: b.is_on("aclEnable"),
            Finding(
                Verdict.CARE,
                "accounts of plain_acl.yml",
                "ledgermq reads the same file, but no request can copy its secret keys",
                "Copy the file to the new servers before clients connect: docs/by-hand.md",
            ),
        ),
        (
            lambda b: b.is_on("enableControllerMode", "enableSlaveActingMaster"),
            Finding(
                Verdict.FINE,
                "a controller, or slaves that act as masters",
                "a group of ledgermq elects its leader itself",
            ),
        ),
        (
            _has_rocksdb_store,
            Finding(
                Verdict.FINE,
                "a store in RocksDB",
                "the steps below work, because clients read the messages",
                "Migrate online: mqadmin importStore and mqbroker refuse such a store",
            ),
        ),
    )
    for applies, finding in by_check:
        if found := [broker.name for broker in cluster.brokers if applies(broker)]:
            yield finding._replace(subject=f"{finding.subject} at {_listed(found)}")


def _has_rocksdb_store(broker: Broker) -> bool:
    return (
        "rocksdb" in broker.config.get("storeType", "").lower()
        or broker.config.get("configManagerVersion") == "v2"
        or broker.is_on("rocksdbCQDoubleWriteEnable")
    )


def settings(cluster: Cluster) -> Iterator[Finding]:
    """Yield findings for non-default settings that clients would miss on the new brokers."""
    for broker in cluster.brokers:
        changed = [
            f"{key}={value}"
            for key, usual in _COPIED_KEYS.items()
            if (value := broker.config.get(key, usual)) != usual
        ]
        if changed:
            yield Finding(
                Verdict.CARE,
                f"settings of {broker.name}",
                "clients notice them",
                f"Write into the files of the new brokers: {'; '.join(changed)}",
            )


def order(cluster: Cluster) -> Iterator[Finding]:
    """Yield findings for topics that rely on the order of messages with the same key."""
    if names := cluster.ordered_topics():
        yield Finding(
            Verdict.CARE,
            f"order of topics {_listed(names)}",
            "with the number of queues that producers see, the queue of a key changes",
            "Migrate them one by one with ledgermq move switch: sends to them may fail for 35 s",
        )
    if any(c.get("orderMessageEnable") == "true" for c in cluster.name_servers.values()):
        yield Finding(
            Verdict.CARE,
            "orderMessageEnable=true at the name server",
            f"producers use only the queues that it lists: {_listed(cluster.order_values)}",
            "ledgermq move switch puts the new brokers there",
        )


def consumers(cluster: Cluster) -> Iterator[Finding]:
    """Yield findings for groups that can lose messages, or keep an old broker from stopping."""
    if found := [name for name, members in cluster.members.items() if members.broadcasting]:
        yield Finding(
            Verdict.CARE,
            f"broadcasting groups {_listed(found)}",
            "their members start at the end of each queue that is new to them",
            "ledgermq move copy lets them find the queues before producers do",
        )
    unread: dict[str, int] = {}
    for broker in cluster.brokers:
        for name, count in broker.unread.items():
            if count and name not in cluster.members:
                unread[name] = unread.get(name, 0) + count
    if unread:
        rows = [f"{name} ({count})" for name, count in unread.items()]
        yield Finding(
            Verdict.CARE,
            f"groups without a consumer, with unread messages: {_listed(rows)}",
            "the old brokers cannot stop before these are read",
            "Start their consumers, or delete the groups: mqadmin deleteSubGroup",
        )


def undetectable(_cluster: Cluster) -> Iterator[Finding]:
    """Yield findings for features that no request can detect."""
    yield Finding(
        Verdict.CARE,
        "what the servers do not report",
        "custom classes for access or transactions in the brokers, and proxies for gRPC clients",
        "Ask the teams; ledgermq has a proxy of its own: docs/clients.md",
    )


_CHECKS: Final = (
    topics,
    retention_times,
    group_attributes,
    rocksdb,
    users,
    features,
    settings,
    order,
    consumers,
    undetectable,
)


def examine(cluster: Cluster) -> list[Finding]:
    """Return all findings, the worst first."""
    found = [finding for check in _CHECKS for finding in check(cluster)]
    return sorted(found, key=lambda finding: list(Verdict).index(finding.verdict))


def _listed(names: Iterable[str]) -> str:
    found = sorted(set(names))
    more = [f"{len(found) - _SHOWN} more"] if len(found) > _SHOWN else []
    return ", ".join(found[:_SHOWN] + more) or "none"

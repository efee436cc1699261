"""Finds the parts of a Java broker's store that ledgermq cannot read.

A broker that started without them would lose topics, offsets or messages.
Source: docs/internals/upstream/message-format.md §7.
"""

from collections.abc import Callable
from pathlib import Path
from typing import Final, NamedTuple

from ledgermq.base.errors import shortened
from ledgermq.remoting import fastjson


def _is_database(folder: Path) -> bool:
    return (folder / "CURRENT").is_file()


def _has_rows(folder: Path) -> bool:
    """Whether a RocksDB database was written to; RocketMQ 5.5 always creates an empty one."""
    return any(path.stat().st_size for kind in ("*.sst", "*.log") for path in folder.glob(kind))


def _has_files(folder: Path) -> bool:
    return any(path.is_file() for path in folder.rglob("*"))


def _has_static_topics(path: Path) -> bool:
    try:
        tree = fastjson.loads(path.read_bytes() or b"{}")
    except fastjson.FastJsonError:
        return True
    return not isinstance(tree, dict) or bool(tree.get("topicQueueMappingInfoMap"))


class _Feature(NamedTuple):
    """Where Java stores a feature's data (glob patterns), and how to migrate without that data."""

    patterns: tuple[str, ...]
    is_used: Callable[[Path], bool]
    content: str
    next_step: str = "Migrate online: ledgermq move look"


_FEATURES: Final = (
    _Feature(
        ("config/topics", "config/subscriptionGroups", "config/consumerOffsets", "config/metadata"),
        _is_database,
        "topics, consumer groups and offsets in RocksDB (storeType=defaultRocksDB)",
    ),
    _Feature(
        ("config/rdb",),
        _is_database,
        "topics, consumer groups and offsets in RocksDB (configManagerVersion=v2)",
    ),
    _Feature(
        ("consumequeue", "consumequeue_rocksdb"),
        _is_database,
        "consume queues in RocksDB (storeType=defaultRocksDB, rocksdbCQDoubleWriteEnable)",
    ),
    _Feature(
        ("kvStore",),
        _has_rows,
        "unacknowledged pops in RocksDB (popConsumerKVServiceEnable)",
        'Let Java move them into its log: docs/migrate.md, "State in RocksDB"',
    ),
    _Feature(
        ("rocksdbstore",),
        _has_rows,
        "timer messages, open transactions or the key index in RocksDB (timerRocksDBEnable,"
        " transRocksDBEnable, indexRocksDBEnable)",
        'Let Java finish them: docs/migrate.md, "State in RocksDB"',
    ),
    _Feature(("consumequeue/%LMQ%*",), _has_files, "light queues (enableLmq, message.type=LITE)"),
    _Feature(("batchconsumequeue/*",), _has_files, "topics with queue.type=BatchCQ"),
    _Feature(("compaction/compactionLog/*",), _has_files, "topics with cleanup.policy=COMPACTION"),
    _Feature(("config/topicQueueMapping.json",), _has_static_topics, "static topics"),
    _Feature(("config/tieredStoreMetadata.json",), Path.is_file, "messages in tiered storage"),
)


def unreadable_parts(store: Path) -> str | None:
    """Describe what ledgermq cannot read in a storePathRootDir; None if there is nothing."""
    lines = []
    for feature in _FEATURES:
        paths = sorted(path for pattern in feature.patterns for path in store.glob(pattern))
        if used := [str(path.relative_to(store)) for path in paths if feature.is_used(path)]:
            names = shortened(", ".join(used), 200)
            lines.append(f"{names}: {feature.content}. {feature.next_step}.")
    if not lines:
        return None
    return " ".join(
        [
            f"{store} holds data of a Java broker that ledgermq cannot read.",
            *lines,
            "If nothing in these places is needed any more, move them out of the store",
        ]
    )

"""Finds the archives of a cluster's broker groups, and waits until they are current."""

import asyncio
import os
from collections.abc import Collection, Sequence, Set
from pathlib import Path
from typing import Final

from ledgermq.admin import output
from ledgermq.admin.cluster.cluster_state import leading_brokers
from ledgermq.admin.cluster.facts import Broker
from ledgermq.admin.commands.archive import describe_generation
from ledgermq.base.clock import mono_ms, wall_ms
from ledgermq.broker.archive.archived_log import ArchivedLog
from ledgermq.broker.archive.generations import ArchiveReader
from ledgermq.broker.archive.names import group_prefix
from ledgermq.broker.archive.open_store import open_store
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.config.load import load_config
from ledgermq.client.admin.failover import despite_failover
from ledgermq.client.admin.session import Session
from ledgermq.client.admin.status import BrokerStatus
from ledgermq.client.errors import AdminError

# The keys of a broker that say where its archive is; it does not show those of the bucket.
_PLACE_KEYS: Final = (
    *("brokerClusterName", "tieredStoreFilePath", "tieredStoreFileReservedTime"),
    *("objectStoreBucket", "objectStoreEndpoint", "objectStoreRegion", "objectStoreVirtualHosted"),
)
# An upload may take this long after the broker's `tieredStoreGroupCommitTimeout`.
GRACE_MS = 30_000
_POLL_S: Final = 0.2
# By how much a broker's clock may differ from this machine's.
_SKEW_MS: Final = 5000


def configurations(files: Sequence[Path], brokers: Collection[Broker]) -> list[BrokerConfig]:
    """Return the archive settings in the files; without a file, those of the running brokers."""
    if files:
        return [load_config(path, {}, os.environ)[0] for path in files]
    shown = {
        tuple((key, broker.config[key]) for key in _PLACE_KEYS if broker.config.get(key))
        for broker in brokers
        if broker.status.archive.is_enabled
    }
    if not shown:
        raise AdminError(
            "no running broker group has an archive",
            "If one had, name a broker's file with its settings: -c broker.conf",
        )
    group = {"enableDLegerCommitLog": "true", "dLegerGroup": "g", "dLegerSelfId": "n0"}
    group["dLegerPeers"] = "n0-127.0.0.1:1"  # only groups may have an archive
    return [load_config(None, group | dict(keys), os.environ)[0] for keys in sorted(shown)]


async def wait_for_uploads(session: Session, names: Set[str], until_ms: int | None) -> None:
    """Wait until these groups have archived what they stored before now, or before `until_ms`.

    Raises:
        AdminError: the archive of one stays behind.
    """
    began_ms = mono_ms()
    age_ms = 0 if until_ms is None else max(wall_ms() - until_ms - _SKEW_MS, 0)
    done: set[str] = set()
    is_announced = False
    while True:
        waited_ms = mono_ms() - began_ms
        brokers = await despite_failover(lambda: leading_brokers(session))
        done |= {b.name for b in brokers if _has_archived(b, age_ms + waited_ms)}
        if (behind := min(names - done, default=None)) is None:
            return
        archive = next((b.status for b in brokers if b.name == behind), BrokerStatus()).archive
        if waited_ms > archive.timeout_ms + GRACE_MS:
            raise AdminError(
                f"the archive of {behind} lacks the newest entries:"
                f" {archive.problem or 'it is down, or uploads slowly'}",
                "See mqadmin doctor, or name an earlier time with --until",
            )
        if not is_announced:
            is_announced = True
            output.warn(f"waiting until {behind} has archived its newest entries")
        await asyncio.sleep(_POLL_S)


def _has_archived(broker: Broker, age_ms: int) -> bool:
    """Whether a group's archive has all entries of this age; a new leader reports nothing yet."""
    archive = broker.status.archive
    if archive.behind_bytes is None:
        return not archive.is_enabled
    return not archive.behind_bytes or (archive.behind_s + 1) * 1000 <= age_ms


async def open_logs(
    configs: Sequence[BrokerConfig], only: Collection[str], generations: Collection[str]
) -> dict[str, ArchivedLog]:
    """Return the archived logs of all broker groups, or `only` of these, by broker name.

    Raises:
        AdminError: a group has several generations, and `generations` does not name one of them.
    """
    found: dict[str, dict[str, ArchiveReader]] = {}
    for config in configs:
        archive, cluster = ArchiveReader(open_store(config)), config.broker_cluster_name
        for name in await archive.broker_names(cluster):
            if name in only or not only:
                listed = await archive.generations(group_prefix(cluster, name))
                found.setdefault(name, {}).update(dict.fromkeys(listed, archive))
    if not found or set(only) - found.keys():
        raise AdminError(
            f"the archive has no broker group {min(set(only) - found.keys(), default='at all')}",
            "Check the bucket or folder, brokerClusterName and -b",
        )
    unused, logs = {text.strip("/").rpartition("/")[2] for text in generations}, {}
    for name, own in sorted(found.items()):
        chosen = [g for g in own if g.rpartition("/")[2] in unused] or list(own)
        if len(chosen) > 1:
            for generation in chosen:
                output.warn(await describe_generation(own[generation], generation))
            raise AdminError(
                f"the archive has {len(chosen)} generations of {name}",
                "Choose one with --generation ID; repeat the option for other groups",
            )
        unused.discard(chosen[0].rpartition("/")[2])
        logs[name] = await ArchivedLog.open(own[chosen[0]], chosen[0])
    if unused:
        raise AdminError(
            f"the archive has no generation {min(unused)}", "List them: mqadmin verifyArchive"
        )
    return logs

"""Settings of a run that its seed decides: group, disks, network and faults."""

from dataclasses import dataclass, replace
from random import Random

from .found import (
    BEFORE_CARRYING,
    BEFORE_FAILING,
    BEFORE_HOLDS,
    BEFORE_KEYS,
    BEFORE_LIMITS,
    BEFORE_MOVES,
    BEFORE_POLLERS,
    BEFORE_RIVALS,
    BEFORE_SLOW_SENDERS,
    BEFORE_SWITCHES,
    EARLY,
)

KIB = 1 << 10
_EARLY = {found.seed: found for found in EARLY}
_BEFORE_MOVES = {found.seed for found in BEFORE_MOVES}
_BEFORE_KEYS = {found.seed for found in BEFORE_KEYS}
_BEFORE_RETRIES = {*_EARLY, *_BEFORE_MOVES, *_BEFORE_KEYS}
_BEFORE_SWITCHES = {found.seed for found in BEFORE_SWITCHES}
# Tests rely on the runs of these seeds.
_BEFORE_LIMITS = {*range(0x140), 0x224, *(found.seed for found in BEFORE_LIMITS)}

# Kinds of faults; those of one kind are more frequent in a run.
TASTES = ("network", "disk", "process", "mixed", "operator")


@dataclass(frozen=True, slots=True)
class RunSettings:
    """Settings of one run.

    Attributes:
        nodes: number of members, 3 or 5.
        sync_flush: acknowledge entries after their fsync. If False, a power loss on a majority may
            lose acknowledged entries.
        may_void: whether such a power loss may happen in this run.
        early: inject faults before the group has formed.
        segment_bytes: size of the log's files.
        queue_bytes: size of the queues' files.
        latency_us: minimum and maximum latency of a packet.
        frame_loss: share of control frames that are lost.
        frame_duplication: share of control frames that arrive twice.
        slow_us: additional time of each write and sync of a disk.
        miss_chance: share of reads that the page cache cannot answer.
        snapshot_s: time between two snapshots.
        pace_ms: mean time between two operations of clients.
        fault_ms: mean time between two faults.
        taste: the most frequent kind of faults.
        preferred: whether n0 is the preferred leader.
        some_queues: number of queues written by one flush; snapshots contain the units of the
            others.
        clients: the nodes are whole brokers with small disks, and clients send them requests.
        backlog_ratio: share of the disk that unread messages fill before the faults start.
        clean_forcibly: remove files of any age from a disk that is almost full.
        archive: the group has an archive.
        expiry: topics get retention times, and an hour of them lasts 100 ms.
        grows: the group starts with one node, and an operator adds the others.
        replaces: an operator replaces machines, and at the end restores a backup.
        moves: stores are moved, so nodes start from copies.
        signed: the brokers check users, and the clients sign their requests.
        lone_faults: after the recovery, the leader's disk fills up and an entry is damaged.
        limits: the seed draws the size limits, and nodes crash inside appends.
        timeouts: each process draws its election timeout.
        carries: the clients are those of `carrying.py`, and no message ages.
        pollers: such a run also has the clients of `programs.py`.
        disk_files: the size of each node's disk in a run with clients, in log files.
    """

    nodes: int
    sync_flush: bool
    may_void: bool
    early: bool
    segment_bytes: int
    queue_bytes: int
    latency_us: tuple[int, int]
    frame_loss: float
    frame_duplication: float
    slow_us: int
    miss_chance: float
    snapshot_s: float
    pace_ms: int
    fault_ms: int
    taste: str
    preferred: bool
    some_queues: int
    clients: bool = False
    backlog_ratio: float = 0.0
    clean_forcibly: bool = False
    archive: bool = False
    expiry: bool = False
    grows: bool = False
    signed: bool = False
    replaces: bool = False
    moves: bool = False
    lone_faults: bool = False
    limits: bool = False
    timeouts: bool = False
    carries: bool = False
    pollers: bool = False
    disk_files: tuple[int, ...] = (20,)


def has_clients(seed: int) -> bool:
    """Return whether the run of a seed has clients: its last hex digit is 0, 9 or f."""
    return seed % 16 in (0x0, 0x9, 0xF)


def has_carrying(seed: int) -> bool:
    """Return whether unread messages fill small disks: in one of eleven runs without `Traffic`."""
    is_chosen = seed % 11 == 3 and not has_clients(seed) and seed not in _BEFORE_LIMITS
    return is_chosen and all(found.seed != seed for found in BEFORE_CARRYING)


def has_failing_workers(seed: int) -> bool:
    """Return whether the workers of a backlog fail for a while: in every second carrying run."""
    is_chosen = has_carrying(seed) and seed // 44 % 2 == 1
    return is_chosen and all(found.seed != seed for found in BEFORE_FAILING)


def has_pollers(seed: int) -> bool:
    """Return whether pollers and tools read further topics: in every second carrying run."""
    is_chosen = has_carrying(seed) and seed // 11 % 2 == 1
    return is_chosen and all(found.seed != seed for found in BEFORE_POLLERS)


def changes_members(seed: int) -> bool:
    """Return whether an operator removes members and adds them again: in one of four runs."""
    return seed % 4 == 0


def has_eager_consumers(seed: int) -> bool:
    """Return whether the consumers of a run pop without pauses: its last hex digit is 9."""
    return seed % 16 == 0x9


def has_keys(seed: int) -> bool:
    """Return whether a consumer group is ordered by key: in three of four runs with clients."""
    return has_clients(seed) and seed // 16 % 4 > 0 and seed not in _BEFORE_KEYS


def has_switcher(seed: int) -> bool:
    """Return whether a consumer group of a run with clients alternates between pulls and pops."""
    return has_clients(seed) and seed not in _BEFORE_SWITCHES


def has_push_consumer(seed: int) -> bool:
    """Return whether a consumer of a run with keys renews all its leases at once."""
    return seed // 64 % 2 == 1


def has_worker(seed: int) -> bool:
    """Return whether the push consumer of a run with keys pops ahead, and in batches."""
    is_chosen = has_push_consumer(seed) and seed // 1024 % 2 == 1
    return has_keys(seed) and is_chosen and seed not in _BEFORE_SWITCHES


def has_staged_keys(seed: int) -> bool:
    """Return whether keys are sent on the batched path, so that held pops can share the commit."""
    return seed not in _BEFORE_LIMITS


def has_names(seed: int) -> bool:
    """Return whether the keys of a run are names, whose subscribers come and go."""
    return has_keys(seed) and seed // 512 % 2 == 1 and seed not in _BEFORE_SWITCHES


def has_pauses(seed: int) -> bool:
    """Return whether a run that changes layouts also pauses topics: never with clients."""
    return seed // 128 % 2 == 1 and not has_clients(seed) and seed not in _BEFORE_SWITCHES


def has_retries(seed: int) -> bool:
    """Return whether producers repeat their sends: in half of the runs with clients."""
    return has_clients(seed) and seed // 256 % 2 == 1 and seed not in _BEFORE_RETRIES


def has_slow_senders(seed: int) -> bool:
    """Return whether transactions outlast their first check: in half of the runs with clients."""
    is_chosen = has_clients(seed) and seed // 16 % 2 == 1
    return is_chosen and all(found.seed != seed for found in BEFORE_SLOW_SENDERS)


def has_holds(seed: int) -> bool:
    """Return whether unread messages keep their log files: in six of seven runs."""
    return seed % 7 != 6 and all(found.seed != seed for found in BEFORE_HOLDS)


def has_rivals(seed: int, nodes: int) -> bool:
    """Return whether candidates are cut off from each other: only five nodes have other voters."""
    is_chosen = nodes == 5 and seed not in _BEFORE_LIMITS
    return is_chosen and all(found.seed != seed for found in BEFORE_RIVALS)


def has_archive(seed: int) -> bool:
    """Return whether the run of a seed has an archive: 16 seeds in each 64."""
    return seed // 16 % 4 == 3 and (seed not in _EARLY or _EARLY[seed].has_archive)


def has_expiry(seed: int) -> bool:
    """Return whether topics get retention times: 24 seeds in each 128, 16 with an archive."""
    is_chosen = seed % 2 == 1 and seed // 16 % 8 in (3, 6, 7)
    return is_chosen and seed not in _EARLY


def settings_of(seed: int) -> RunSettings:
    """Return the settings of a seed's run."""
    rng = Random(seed)
    settings = replace(_draw(rng), archive=has_archive(seed), moves=seed not in _BEFORE_MOVES)
    settings = replace(settings, expiry=has_expiry(seed) and not settings.may_void)
    settings = replace(settings, limits=seed not in _BEFORE_LIMITS)
    if has_carrying(seed):
        return _with_carrying(settings, seed, rng)
    if not has_clients(seed):
        settings = replace(settings, timeouts=settings.limits and seed % 7 == 3)
        grows = seed % 16 in (0x4, 0x8) and seed not in _EARLY
        replaces = seed % 8 == 2 and seed not in _EARLY
        settings = replace(settings, replaces=replaces and not settings.may_void)
        settings = replace(settings, lone_faults=seed % 4 == 3 and seed not in _BEFORE_KEYS)
        return replace(settings, grows=grows, early=settings.early and not grows)
    return replace(
        settings,
        clients=True,
        signed=seed // 16 % 4 == 2 and seed not in _EARLY,
        may_void=False,
        early=False,
        segment_bytes=32 * KIB,
        # Most of the load comes from the clients.
        pace_ms=4 * settings.pace_ms,
        backlog_ratio=rng.choice((0.0, 0.3, 0.6)),
        clean_forcibly=rng.random() < 0.5,
    )


def _with_carrying(settings: RunSettings, seed: int, rng: Random) -> RunSettings:
    smallest = rng.choice((4, 6, 8, 12))
    return replace(
        settings,
        carries=True,
        pollers=has_pollers(seed),
        clients=True,
        clean_forcibly=True,
        disk_files=tuple(smallest * rng.choice((1, 1, 2, 4)) for _ in range(settings.nodes)),
        segment_bytes=256 * KIB,
        replaces=not changes_members(seed) and rng.random() < 0.4,
        archive=False,
        expiry=False,
        may_void=False,
        early=False,
        pace_ms=8 * settings.pace_ms,
    )


def _draw(rng: Random) -> RunSettings:
    sync_flush = rng.random() < 0.85
    return RunSettings(
        nodes=5 if rng.random() < 0.12 else 3,
        sync_flush=sync_flush,
        may_void=not sync_flush and rng.random() < 0.4,
        early=rng.random() < 0.2,
        segment_bytes=rng.choice((32, 48, 64, 128)) * KIB,
        queue_bytes=20 * rng.choice((16, 50, 200)),
        latency_us=(50, rng.choice((300, 1000, 1000, 5000, 30_000))),
        frame_loss=rng.choice((0.0, 0.0, 0.01, 0.1)),
        frame_duplication=rng.choice((0.0, 0.0, 0.02, 0.1)),
        slow_us=rng.choice((0, 0, 0, 1000, 5000)),
        miss_chance=rng.choice((0.0, 0.1, 0.5)),
        snapshot_s=rng.choice((2.0, 5.0, 15.0)),
        pace_ms=rng.choice((120, 180, 260)),
        fault_ms=rng.choice((450, 550, 650)),
        taste=rng.choice(TASTES),
        preferred=rng.random() < 0.1,
        some_queues=rng.choice((1, 100)),
    )

"""The status of a broker, parsed from its response to request 28. No I/O."""

import math
import re
from collections.abc import Mapping
from typing import NamedTuple

from ledgermq.remoting.bodies import route

# RocketMQ reports its uptime only as this text.
_UPTIME = re.compile(r"(\d+) days, (\d+) hours, (\d+) minutes, (\d+) seconds")
_CAPACITY = re.compile(r"(\d+(?:\.\d+)?) (?:([KMGTPE])i)?B")
# A node without a leader asks its peers for votes within this time, by default.
UNHEARD_MS = 2000


class Traffic(NamedTuple):
    """The messages that a broker has stored, or has delivered.

    Attributes:
        per_second: the average of the last 10 s.
        total: since the broker's start.
        queued: requests that wait to be served.
        wait_ms: age of the oldest of these requests.
    """

    per_second: float | None
    total: int
    today: int
    yesterday: int
    queued: int | None
    wait_ms: int | None


class Drop(NamedTuple):
    """Uncommitted entries that a node has removed from its log, because its leader has others."""

    age_ms: int
    entries: int


class SeenLeader(NamedTuple):
    """A leader that a node has known, and how long ago the node first and last saw it work."""

    node: str
    term: int
    first_age_ms: int
    last_age_ms: int


class SeenPeriod(NamedTuple):
    """A time in which a node has seen its group work; `commit_age_ms` is -1 without a commit."""

    leader: str
    term: int
    number: int
    commit_index: int
    first_age_ms: int
    last_age_ms: int
    commit_age_ms: int


class ArchiveStatus:
    """The archive's part of a status; only a leader reports how far the archive is behind."""

    def __init__(self, table: Mapping[str, str]) -> None:
        self.is_enabled = route.ARCHIVE_TIMEOUT in table
        self.settings = {key: table.get(key, "") for key in route.ARCHIVE_SETTINGS}
        self.timeout_ms = _integer(table, route.ARCHIVE_TIMEOUT) or 0
        self.behind_bytes = _integer(table, route.ARCHIVE_BEHIND_BYTES)
        self.behind_s = _integer(table, route.ARCHIVE_BEHIND_SECONDS) or 0
        self.gaps = _integer(table, route.ARCHIVE_GAPS) or 0
        self.gap_bytes = _integer(table, route.ARCHIVE_GAP_BYTES) or 0
        self.problem = table.get(route.ARCHIVE_PROBLEM, "")
        self.access_problem = table.get(route.ARCHIVE_ACCESS_PROBLEM, "")


class BrokerStatus:
    """The status of a broker of ledgermq or RocketMQ.

    `ledgermq/remoting/bodies/route.py` describes ledgermq's keys. A value that the broker omits is
    empty, 0 or None; an index is -1.

    Attributes:
        table: all keys and values, as the broker has sent them.
        clock_ms: the broker's time when it responded, to a second.
        refused_topics, threatened_topics: by topic, who holds the unread messages that refuse its
            sends or soon will, and the ways out.
        node: the node's id in its broker group; empty at a master or slave.
        match_indexes: at a leader, the last entry that each other member shares with it.
        slow: at a leader, the nodes that do not keep up, each with its address and the reason.
        heard_ms: how long ago the node has last heard each peer; a peer never heard is missing.
            Followers hear each other only in elections.
        reached_at: the address that it has dialled for each peer to which it is connected.
        terms: the last terms of its log, each with its first index; oldest first.
        leaders: the last leaders that it has known; oldest first.
        periods: the last ones, oldest first; None if the broker does not report them.
        dropped_entries: the entries of all drops since its start.
        drops: the last drops; oldest first.
    """

    def __init__(self, table: Mapping[str, str] | None = None) -> None:
        self.table = table = table or {}
        self.version = table.get("brokerVersionDesc", "")
        self.is_active = table.get("brokerActive") != "false"
        self.boot_ms = _integer(table, "bootTimestamp") or 0
        self.clock_ms = _clock_ms(self.boot_ms, table.get("runtime", ""))
        # Brokers of 4.9 spell the second key with one r.
        out_rate = "getTransferredTps" if "getTransferredTps" in table else "getTransferedTps"
        self.stored = _traffic(table, "putTps", "msgPutTotal", "send")
        self.delivered = _traffic(table, out_rate, "msgGetTotal", "pull")
        self.undelivered = table.get(route.UNDELIVERED, "")
        self.timers_unread = _integer(table, "timerOffsetBehind") or 0
        self.users_problem = table.get(route.USERS_PROBLEM, "")

        self.log_end = _integer(table, "commitLogMaxOffset") or 0
        self.log_bytes = self.log_end - (_integer(table, "commitLogMinOffset") or 0)
        self.oldest_message_ms = _integer(table, "earliestMessageTimeStamp") or 0
        self.average_message_bytes = number(table, "putMessageAverageSize") or 0.0
        self.page_cache_lock_ms = number(table, "pageCacheLockTimeMills")
        self.disk_used = number(table, "commitLogDiskRatio")
        self.disk_capacity = table.get("commitLogDirCapacity", "")
        self.cannot_carry = table.get(route.CANNOT_CARRY, "")
        self.refused_topics = _with_prefix(table, route.REFUSED_TOPIC)
        self.threatened_topics = _with_prefix(table, route.THREATENED_TOPIC)
        self.ignored_reserve_times = table.get(route.IGNORED_RESERVE_TIMES, "").split()
        self.split_keys = table.get(route.SPLIT_KEYS, "").split()
        self.archive = ArchiveStatus(table)

        self._read_node(table)
        self._read_recent(table)

        self.group_address = table.get(route.GROUP_ADDRESS, "")
        self.address_holder = table.get(route.ADDRESS_HOLDER, "")
        self.address_problem = table.get(route.ADDRESS_PROBLEM, "")
        self.address_unused_by = table.get(route.ADDRESS_UNUSED, "")

    def _read_node(self, table: Mapping[str, str]) -> None:
        self.node, self.role = table.get(route.NODE, ""), table.get(route.ROLE, "")
        self.store_id = table.get(route.STORE)
        self.term = _integer(table, route.TERM) or 0
        self.last_index = int(table.get(route.LAST_INDEX, -1))
        self.commit_index = int(table.get(route.COMMIT_INDEX, -1))
        self.match_indexes = route.match_indexes(table)
        self.learners = table.get(route.LEARNERS, "").split()
        self.unreachable = [node for node in table.get(route.UNREACHABLE, "").split(", ") if node]
        self.slow = route.slow_nodes(table)
        self.waiting_for = table.get(route.WAITING_FOR, "")
        self.missing_copies = table.get(route.MISSING_COPIES, "")
        self.needs_bootstrap = table.get(route.NEEDS_BOOTSTRAP, "")
        self.copied_store = table.get(route.COPIED_STORE, "")
        self.delayed_election = table.get(route.DELAYED_ELECTION, "")
        self.old_members = table.get(route.OLD_MEMBERS, "")
        self.fenced = table.get(route.FENCED, "")
        self.too_few_peers = table.get(route.TOO_FEW_PEERS, "")

    def _read_recent(self, table: Mapping[str, str]) -> None:
        self.dropped_entries = _integer(table, route.DROPPED_ENTRIES) or 0

        def rows(key: str, separator: str = ":") -> list[list[str]]:
            return [row.split(separator) for row in table.get(key, "").split()]

        self.heard_ms = {peer: int(ms) for peer, ms in rows(route.HEARD)}
        self.reached_at = {peer: "-".join(rest) for peer, *rest in rows(route.REACHED_AT, "-")}
        self.terms = {int(term): int(first) for term, first in rows(route.TERMS)}
        self.leaders = [SeenLeader(node, *map(int, rest)) for node, *rest in rows(route.LEADERS)]
        periods = [SeenPeriod(node, *map(int, rest)) for node, *rest in rows(route.PERIODS)]
        self.periods = periods if route.PERIODS in table else None
        self.drops = [Drop(*map(int, row)) for row in rows(route.DROPS)]

    def __repr__(self) -> str:
        return f"BrokerStatus({self.table!r})"

    @property
    def leader(self) -> str:
        """At a follower, the address at which it reaches its leader."""
        return self.table.get(route.LEADER, "")

    @property
    def peers(self) -> set[str]:
        """The other members that this node names."""
        away = (*self.unreachable, *self.table.get(route.UNLINKED, "").split(", "))
        return {*self.match_indexes, *self.reached_at, *(p.split()[0] for p in away if p)}

    @property
    def members(self) -> dict[str, str]:
        """This node and, at a leader, the other members, each with its listed address or "".

        `reached_at` is no source: a node also dials the IP address from which a member connects.
        """
        listed = dict(
            peer.partition("-")[::2] for peer in self.table.get(route.PEERS, "").split(";")
        )
        away = dict(peer.partition(" at ")[::2] for peer in self.unreachable)
        known = away | {self.node: listed.get(self.node, "")}
        return {node: known.get(node, "") for node in sorted({self.node, *self.match_indexes})}

    @property
    def unheard(self) -> set[str]:
        """The peers that owe this node a response, although their connections are open.

        A follower with a leader expects nothing from the other followers.
        """
        if self.leader or route.NO_VOTE in self.table:
            return set()
        heard = {peer for peer, age_ms in self.heard_ms.items() if age_ms < UNHEARD_MS}
        return set(self.reached_at) - heard

    @property
    def disk_state(self) -> str:
        """A `DiskState`."""
        return self.table.get(route.DISK_STATE) or route.DiskState.by_default(self.disk_used or 0)

    @property
    def disk_refusal(self) -> str:
        """The error that sends get because of the disk."""
        return self.table.get(route.DISK_REFUSAL, "")

    @property
    def disk_bytes(self) -> tuple[int, int]:
        """The size of the log's disk and its free bytes, both rounded; 0 if they are not known."""
        found = _CAPACITY.findall(self.disk_capacity)
        sizes = [int(float(n) * 1024 ** " KMGTPE".index(unit or " ")) for n, unit in found]
        return (sizes[0], sizes[1]) if len(sizes) == 2 else (0, 0)

    @property
    def is_own(self) -> bool:
        """Whether it is a broker of ledgermq."""
        return self.version.startswith("ledgermq")

    def role_under(self, leader: BrokerStatus) -> str:
        """Return this node's role, as its leader lists it.

        LEARNER means that it has no vote yet, OUTSIDE that it was not added, or was removed.
        """
        if route.MATCH_INDEXES not in leader.table or self.node == leader.node:
            return self.role
        if self.node not in leader.match_indexes:
            return "OUTSIDE"
        return "LEARNER" if self.node in leader.learners else self.role


def number(table: Mapping[str, str], key: str) -> float | None:
    """Return a value's first number; None if it is missing, or Java's "null" or "NaN"."""
    try:
        value = float(table.get(key, "").split()[0])
    except IndexError, ValueError:
        return None
    return value if math.isfinite(value) else None


def _with_prefix(table: Mapping[str, str], prefix: str) -> dict[str, str]:
    return {key.removeprefix(prefix): text for key, text in table.items() if key.startswith(prefix)}


def _integer(table: Mapping[str, str], key: str) -> int | None:
    value = number(table, key)
    return None if value is None else int(value)


def _clock_ms(boot_ms: int, uptime: str) -> int | None:
    if not (found := _UPTIME.search(uptime)):
        return None
    days, hours, minutes, seconds = map(int, found.groups())
    return boot_ms + (((days * 24 + hours) * 60 + minutes) * 60 + seconds) * 1000


def _traffic(table: Mapping[str, str], rate: str, counter: str, pool: str) -> Traffic:
    def increase(start: str, end: str) -> int:
        first, last = _integer(table, counter + start), _integer(table, counter + end)
        return 0 if first is None or last is None else last - first

    return Traffic(
        per_second=number(table, rate),
        total=_integer(table, f"{counter}TodayNow") or 0,
        today=increase("TodayMorning", "TodayNow"),
        yesterday=increase("YesterdayMorning", "TodayMorning"),
        queued=_integer(table, f"{pool}ThreadPoolQueueSize"),
        wait_ms=_integer(table, f"{pool}ThreadPoolQueueHeadWaitTimeMills"),
    )

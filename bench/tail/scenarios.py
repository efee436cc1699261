"""The work that runs beside the load.

A scenario is a generator. It prepares until its first `yield`, is measured until its second, which
gives its own figures, and then cleans up.
"""

import subprocess
import time
from collections.abc import Callable, Iterator, Mapping
from functools import partial

from bench import programs
from bench.peers import PeerError, secured

from .site import Site

Steps = Iterator[Mapping[str, float] | None]
_LOG_FILE_BYTES = 1 << 30
# A saturated leader copies a million timers in up to half an hour.
_PATIENCE_S = 2400
_POLL_S = 0.5


def _until(is_met: Callable[[], bool], what: str) -> dict[str, float]:
    """Wait, and ask seldom: each question is work for a broker."""
    begin = time.monotonic()
    while not is_met():
        if time.monotonic() > begin + _PATIENCE_S:
            raise PeerError(f"waited {_PATIENCE_S} s for {what}")
        time.sleep(_POLL_S)
    return {"seconds": round(time.monotonic() - begin, 1)}


def _log_end(site: Site, address: str = "") -> int:
    return int(site.info(address).get("commitLogMaxOffset", 0))


def _catch_up(site: Site, name: str) -> dict[str, float]:
    """Start a node, and wait until it has nearly the leader's log."""
    site.peer.restart(name)
    address = site.peer._node(name).address
    return _until(lambda: _log_end(site) - _log_end(site, address) < 5e6, f"the log of {name}")


def _admin(site: Site, *words: str) -> dict[str, float]:
    begin = time.monotonic()
    command = programs.python("ledgermq.admin.mqadmin", *words, "-n", site.peer.name_server)
    done = subprocess.run(command, capture_output=True, timeout=_PATIENCE_S, check=True)
    return {"seconds": round(time.monotonic() - begin, 1), "lines": done.stdout.count(b"\n")}


def steady(site: Site) -> Steps:
    """Only what the servers do by themselves, such as snapshots and registrations."""
    yield None
    time.sleep(site.seconds)
    yield None


def scrape(site: Site) -> Steps:
    """Three requests for the leader's metrics."""
    yield None
    yield {"bytes": max(len(site.metrics()) for _ in range(3))}


def query(site: Site) -> Steps:
    """`mqadmin queryMsgByKey`."""
    yield None
    yield _admin(site, "queryMsgByKey", "-t", "Backlog", "-k", "Backlog-1234")


def _replay(subscription: str, site: Site) -> Steps:
    """A consumer reads the backlog, flat out; the tag and the SQL92 filter match nothing."""
    yield None
    yield site.chore("replay", topic="Backlog", filter=subscription, seconds=6)


def big(site: Site) -> Steps:
    """20 messages of 4 MiB, three a second."""
    yield None
    yield site.fill("Big", 20, (4 << 20) - 1024, rate=3)


def tls(site: Site) -> Steps:
    """1,000 consumers connect at once, by TLS."""
    yield None
    with programs.environment({secured.AUTHORITY_VARIABLE: str(site.authority)}):
        found = site.chore("connect", topic="Backlog", group="tls", groups=100, count=1000)
    yield found


def new_groups(site: Site) -> Steps:
    """50 new consumer groups with their retry topics, ten a second."""
    yield None
    name = f"new{time.time_ns()}"
    yield site.chore("connect", topic="Backlog", group=name, groups=50, count=50, rate=10)


def new_file(site: Site) -> Steps:
    """The log begins a new file."""
    while (left := -_log_end(site) % _LOG_FILE_BYTES - (16 << 20)) > 1 << 20:
        site.fill("Big", min(left >> 21 or 1, 200), 1 << 20, rate=50)
    file = _log_end(site) // _LOG_FILE_BYTES
    yield None
    _until(lambda: _log_end(site) // _LOG_FILE_BYTES > file, "a new log file")
    time.sleep(2)
    yield None


def retention(site: Site) -> Steps:
    """All full log files expire, and the timers in them are copied. Run it after `new-file`."""
    last_file = _log_end(site) // _LOG_FILE_BYTES * _LOG_FILE_BYTES

    def is_done() -> bool:
        return int(site.info()["commitLogMinOffset"]) >= last_file

    _admin(site, "deleteExpiredCommitLog", "-b", site.peer.leader_address())
    yield None
    yield _until(is_done, "the removal of the files")


def failover(site: Site) -> Steps:
    """`kill -9` of the leader. Producers ask the name server every 10 ms, consumers wait 1 s."""
    killed = site.peer.leader()
    yield None
    time.sleep(_POLL_S)
    site.peer.kill9(killed)
    time.sleep(8)
    yield None
    _catch_up(site, killed)


# In the order of `--scenario all`.
SCENARIOS: dict[str, Callable[[Site], Steps]] = {
    "steady": steady,
    "scrape": scrape,
    "query": query,
    "tag": partial(_replay, "TAG:refunded"),
    "sql": partial(_replay, "SQL92:price > 100"),
    "replay": partial(_replay, "TAG:*"),
    "big": big,
    "tls": tls,
    "new-groups": new_groups,
    "new-file": new_file,
    "retention": retention,
    "failover": failover,
}
# The others need a backlog, or are routine work only at some size.
AT_EVERY_SIZE = frozenset({"steady", "failover"})

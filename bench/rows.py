"""Definition of all measured rows: loads, sides and required ratios.

A *side* is a way to run a cluster (`sides.py`). A *group* starts its sides in turn and runs its
loads on each start. A *row* compares one value of one load between two sides of a group, or our own
value with a fixed number. The option `--rows` selects rows by these names or by shell patterns.
"""

from collections.abc import Collection, Iterable
from dataclasses import replace
from fnmatch import fnmatchcase

from .shapes import Group, Load, Row

# OURS has the compiled twins, PURE is an installation without them.
OURS, OURS_SYNC, OURS_ALONE, PURE = "ours", "ours-sync", "ours-alone", "pure"
# With users; with users and TLS on all links.
OURS_USERS, OURS_SECURED = "ours-users", "ours-secured"
# OURS_SYNC with a group address, as `ledgermq start` runs it.
OURS_ADDRESS = "ours-address"
# Several groups like that of OURS, by their number.
OURS_GROUPS = {2: "ours-2-groups", 4: "ours-4-groups"}
# With an archive in a folder, and in a bucket of MinIO on the same machine.
OURS_FOLDER, OURS_BUCKET = "ours-folder", "ours-bucket"
JAVA = "java"
# Endpoints for gRPC clients, in front of the same brokers.
PROXY, JAVA_PROXY = "mqproxy", "java-proxy"
# With users, and TLS from the clients to the proxy and from there on.
PROXY_SECURED = "mqproxy-secured"
NATS, NATS_SYNC, NATS_SECURED = "nats", "nats-sync", "nats-secured"

_LEAN_BARS = {"64x1": 1.2, "1x64": 1.8, "1x1": 0.9}
_FLEET_BARS = {
    "fleet-medium-grpc-cpu": 3.5, "fleet-medium-grpc-rate": 0.33,
    "fleet-medium-grpc-1k-p50": 4.0, "fleet-medium-grpc-1k-p99": 2.0,
}  # fmt: skip
# Messages/s sent for measuring the latency of pops.
POP_RATE = 8400
# Unacknowledged sends of a flow, and messages of 1 KiB in a backlog.
FLOW_IN_FLIGHT, BACKLOG = 512, 200_000
# The official clients that run while leaders end, with the bar for their median pause in seconds.
OUTAGE_CLIENTS = {
    **{
        f"{java}-{kind}": 2.0
        for kind in ("push", "lite", "orderly", "send", "chosen")
        for java in ("java4", "java5")
    },
    "go-push": 2.0,
    "go-send": 3.5,
}


def lean_loads(size: int) -> tuple[Load, ...]:
    """Return the loads of the lean generator, named connections x in flight."""
    shapes = [(1, 1), (8, 1), (64, 1), (256, 1), (1, 64), (1, 256), (1, 1024), (8, 64)]
    loads = [Load(f"{c}x{k}", connections=c, in_flight=k, size=size) for c, k in shapes]
    return (*loads, Load("batch32", connections=8, batch=32, size=size))


def _secured_group() -> Group:
    """CPU time per message of 1 KiB with users, and with users and TLS beside NATS with both."""
    name = "secured"
    flat = Load("flat", kind="flow", in_flight=FLOW_IN_FLIGHT, size=1024)
    loads = (
        replace(flat, name="10k", rate=10_000),
        replace(flat, name="sends", groups=0),
        flat,
        replace(flat, name="follower", groups=0, at_follower=True),
        Load("backlog", kind="backlog", size=1024, count=BACKLOG),
    )
    # NATS acknowledges many messages at once, like a commit of offsets.
    of_nats = {
        load.name: replace(load, name=f"{load.name}-nats", variant="ack-all" if load.groups else "")
        for load in loads
        if not load.at_follower
    }
    rows = []
    for load in loads:
        row = Row(f"{name}-{load.name}", name, load.name, "all_cpu_us", OURS_USERS, OURS,
                  at_most=True, detailed=True)  # fmt: skip
        # A forwarded send is verified twice and signed once, so it has no bar.
        rows.append(replace(row, name=f"{row.name}-users", bar=None if load.at_follower else 1.25))
        if theirs := of_nats.get(load.name):
            rows.append(replace(row, name=f"{row.name}-tls", ours=OURS_SECURED, bar=0.667,
                                theirs=NATS_SECURED, their_load=theirs.name))  # fmt: skip
    sides = (OURS, OURS_USERS, OURS_SECURED, NATS_SECURED)
    return Group(name, sides, (*loads, *of_nats.values()), tuple(rows))


def _pops_group() -> Group:
    """The highest rate of pops at a single master, and their latency at a fixed rate."""
    name = "pops"
    flow = Load("", kind="flow", variant="pop", in_flight=FLOW_IN_FLIGHT, size=1024)
    # Sends can be many times faster than pops, so their number is limited.
    loads = (replace(flow, name="flat", count=50_000), replace(flow, name="at-rate", rate=POP_RATE))
    rows = (
        Row("pops-rate", name, "flat", "per_s", OURS_ALONE, None),
        Row("pops-p50", name, "at-rate", "p50_us", OURS_ALONE, None, at_most=True),
    )
    return Group(name, (OURS_ALONE,), loads, rows)


def _fleet_group(size: str, topics: int, consumers: int) -> Group:
    """Send, receive and ack through gRPC and with classic pops, beside classic pulls."""
    name = f"fleet-{size}"
    flat = Load(
        "", "fleet", connections=consumers, topics=topics, in_flight=FLOW_IN_FLIGHT, size=1024
    )
    shapes = {"": flat, "-1k": replace(flat, rate=1000, in_flight=2000)}
    shapes |= {"-fifo": replace(flat, fifo=True)} if topics == 1 else {}
    shapes |= {"-waiting": replace(flat, idle=True)} if topics > 1 else {}
    figures = {
        "": {"cpu": "all_cpu_us", "rate": "per_s"},
        "-1k": {"cpu": "all_cpu_us", "p50": "p50_us", "p99": "p99_us"},
        "-fifo": {"rate": "per_s"},
        "-waiting": {"cpu": "all_cpu_us"},
    }
    loads = [
        replace(load, name=f"{variant or 'pull'}{shape}", variant=variant)
        for variant in ("", "pop", "grpc")
        for shape, load in shapes.items()
        if variant or not load.fifo
    ]
    rows = [
        Row(row := f"{name}-{variant}{shape}-{figure}", name, f"{variant}{shape}", metric, side,
            OURS, "pull" if load.fifo else f"pull{shape}", _FLEET_BARS.get(row),
            at_most=metric != "per_s", detailed=metric == "all_cpu_us" and not load.idle)
        for variant, side in (("pop", OURS), ("grpc", PROXY))
        for shape, load in shapes.items()
        for figure, metric in figures[shape].items()
    ]  # fmt: skip
    secured = Row(f"{name}-grpc-secured-cpu", name, "grpc", "all_cpu_us", PROXY_SECURED, PROXY,
                  bar=1.5, at_most=True, detailed=True)  # fmt: skip
    return Group(name, (OURS, PROXY, PROXY_SECURED), tuple(loads), (*rows, secured))


def _fleet_peers_group() -> Group:
    """The gRPC load of `fleet-few` beside a flow of NATS with an ack for each message."""
    name = "fleet-peers"
    flow = Load("flow", "flow", in_flight=FLOW_IN_FLIGHT, size=1024)
    grpc = replace(flow, name="grpc", kind="fleet", variant="grpc", connections=4)
    rows = tuple(
        Row(f"{name}-nats-{figure}", name, grpc.name, metric, PROXY, NATS, flow.name,
            at_most=metric != "per_s", detailed=metric != "per_s")
        for figure, metric in (("cpu", "all_cpu_us"), ("rate", "per_s"))
    )  # fmt: skip
    return Group(name, (PROXY, NATS), (grpc, flow), rows)


def _lean_group() -> Group:
    """Sends of 128 bytes with SYNC_FLUSH, beside Java's DLedger group."""
    name, loads = "lean-128", lean_loads(128)
    rows = tuple(
        Row(f"{name}-{load.name}-sync", name, load.name, "per_s", OURS_SYNC, JAVA,
            bar=_LEAN_BARS.get(load.name))
        for load in loads
    )  # fmt: skip
    return Group(name, (JAVA, OURS_SYNC), loads, rows)


def _archive_group() -> Group:
    """What an archive costs the leader, with messages of 1 KiB in 64 queues."""
    name = "archive"
    load = Load("64x1", kind="archive", connections=64, size=1024, queues=64)
    loads = (load, replace(load, name="8x64", connections=8, in_flight=64))
    rows: list[Row] = []
    for side, place in ((OURS_FOLDER, "folder"), (OURS_BUCKET, "bucket")):
        for load in loads:
            row = Row(f"{name}-{place}-{load.name}", name, load.name, "", side, OURS, at_most=True)
            rows += [
                replace(row, name=f"{row.name}-cpu", metric="leader_cpu_us", bar=1.2),
                replace(row, name=f"{row.name}-memory", metric="leader_peak_mb", bar=64,
                        subtracts=True),
                replace(row, name=f"{row.name}-p99", metric="p99_us"),
            ]  # fmt: skip
    return Group(name, (OURS, OURS_FOLDER, OURS_BUCKET), loads, tuple(rows))


def _groups_group() -> Group:
    """CPU time per message of 1 KiB in two and four groups, compared with one."""
    name = "groups"
    busy = Load("8x64", connections=8, in_flight=64, size=1024)
    # The same senders, so that each leader gets fewer of them.
    shared = Load("64x1", connections=64, size=1024)
    loads, rows = [busy, shared], []
    for count, side in OURS_GROUPS.items():
        # The same load for each leader.
        grown = replace(busy, name=f"{8 * count}x64", connections=8 * count)
        loads.append(grown)
        rows += [
            Row(f"{name}-{count}-{load.name}-{part}", name, load.name, f"{part}_cpu_us", side, OURS,
                of_one.name, at_most=True)
            for load, of_one in ((grown, busy), (shared, shared))
            for part in ("leader", "all")
        ]  # fmt: skip
    return Group(name, (OURS, *OURS_GROUPS.values()), tuple(loads), tuple(rows))


def _sizing_group() -> Group:
    """CPU time per message of one group with SYNC_FLUSH, for the sizing table."""
    name = "sizing"
    loads = (
        Load("batch32", connections=8, batch=32),
        Load("8x64", connections=8, in_flight=64, size=1024),
        Load("consumed", kind="flow", in_flight=FLOW_IN_FLIGHT, size=1024),
        Load("64x1", connections=64, size=1024),
    )
    rows = tuple(
        Row(f"{name}-{load.name}-{part}", name, load.name, f"{part}_cpu_us", OURS_SYNC, None,
            at_most=True)
        for load in loads
        for part in ("leader", "follower")
    )  # fmt: skip
    return Group(name, (OURS_SYNC,), loads, rows)


def _pure_group() -> Group:
    """The CPU time that the C extensions save."""
    loads = tuple(load for load in lean_loads(128) if load.name in {"64x1", "1x64"})
    rows = tuple(
        Row(f"pure-cpu-{load.name}", "pure", load.name, "all_cpu_us", PURE, OURS, at_most=True)
        for load in loads
    )
    return Group("pure", (PURE, OURS), loads, rows)


def _proxy_group() -> Group:
    """Sends of gRPC clients, and what they cost the proxy's process."""
    name = "proxy"
    loads = tuple(load for load in lean_loads(128) if load.name in {"64x1", "1x64", "1x1"})
    rows = [
        Row(f"proxy-{load.name}", name, load.name, "per_s", PROXY, JAVA_PROXY) for load in loads
    ]
    rows += [
        Row(f"proxy-cpu-{load.name}", name, load.name, "proxy_cpu_us", PROXY, JAVA_PROXY,
            at_most=True)
        for load in loads
    ]  # fmt: skip
    rows.append(Row("proxy-memory", name, "64x1", "proxy_mb", PROXY, JAVA_PROXY, at_most=True))
    return Group(name, (PROXY, JAVA_PROXY), loads, tuple(rows))


def _nats_group(name: str, size: int) -> Group:
    """CPU time per send beside NATS, with and without fsync; the default of `bench costs`."""
    loads = tuple(load for load in lean_loads(size) if load.name in {"1x1", "64x1", "1x64", "8x64"})
    rows = tuple(
        Row(f"{name}-{load.name}{mode}-cpu", name, load.name, "all_cpu_us", ours, theirs,
            bar=0.667, aim=0.5, at_most=True)
        for mode, ours, theirs in (("", OURS, NATS), ("-sync", OURS_SYNC, NATS_SYNC))
        for load in loads
    )  # fmt: skip
    return Group(name, (OURS, NATS, OURS_SYNC, NATS_SYNC), loads, rows)


def _failover_group() -> Group:
    """The time without an acknowledgement after a `kill -9` of the leader."""
    name = "failover"
    row = Row("failover-kill", name, "kill", "gap_ms", OURS, None, at_most=True)
    sync = replace(row, name="failover-kill-sync", ours=OURS_SYNC)
    loads = (Load("kill", kind="failover", connections=4),)
    return Group(name, (OURS, OURS_SYNC), loads, (row, sync))


def _outages_group() -> Group:
    """What official clients notice when the leader ends; the slow side gets fewer faults."""
    name = "outages"
    loads: list[Load] = []
    rows: list[Row] = []
    for fault, graceful, fewer in (("kill", False, 5), ("stop", True, 3)):
        load = Load(fault, kind="outages", count=10, graceful=graceful)
        short = replace(load, name=f"{fault}-{fewer}", count=fewer)
        loads += [load, short]
        row = Row(f"{name}-{fault}", name, fault, "pause_s", OURS_ADDRESS, None, at_most=True)
        rows += [
            replace(row, name=f"{row.name}-{client}", metric=f"{client}_pause_s", bar=bar)
            for client, bar in OUTAGE_CLIENTS.items()
        ]
        rows += [
            replace(row, name=f"{row.name}-{metric.replace('_', '-')}", metric=metric, bar=0.0)
            for metric in ("go_failed", "missing", "out_of_order")
        ]
        without_address = replace(row, theirs=OURS_SYNC, their_load=short.name)
        rows.append(replace(without_address, name=f"{row.name}-to-{OURS_SYNC}"))
    return Group(name, (OURS_ADDRESS, OURS_SYNC), tuple(loads), tuple(rows))


def _footprint_group() -> Group:
    """Start time and memory; the loads run in this order on the same servers."""
    name = "footprint"
    loads = (
        Load("start", kind="start"),
        Load("idle", kind="memory"),
        Load("million", kind="memory", connections=8, batch=32, count=1_000_000),
    )
    memory = tuple(
        Row(f"memory-{load.name}", name, load.name, "pss_mb", OURS, JAVA, bar=0.15, at_most=True)
        for load in loads[1:]
    )
    start = Row("start", name, "start", "start_s", OURS, JAVA, bar=0.25, at_most=True)
    return Group(name, (OURS, JAVA), loads, (start, *memory))


GROUPS: tuple[Group, ...] = (
    _secured_group(),
    _pops_group(),
    _fleet_group("few", 1, 4),
    _fleet_group("medium", 500, 1000),
    _fleet_peers_group(),
    _lean_group(),
    _groups_group(),
    _sizing_group(),
    _pure_group(),
    _archive_group(),
    _nats_group("nats-128", 128),
    _nats_group("nats-1k", 1024),
    _proxy_group(),
    _failover_group(),
    _outages_group(),
    _footprint_group(),
)


def all_rows() -> list[Row]:
    """Return all rows in the order of the table."""
    return [row for group in GROUPS for row in group.rows]


def chosen(patterns: Iterable[str]) -> list[Group]:
    """Return the selected rows, with the groups, sides and loads that they need.

    Args:
        patterns: names or shell patterns of rows or groups; without any, all rows.

    Raises:
        LookupError: a pattern matches nothing; the text is for the user.
    """
    patterns = list(patterns)
    for pattern in patterns:
        if not any(_matches(row, pattern) for row in all_rows()):
            raise LookupError(f"no row or group is called {pattern!r}; `list` shows them")
    return [g for g in (_select(group, patterns) for group in GROUPS) if g.rows]


def baseline_of(side: str) -> str:
    """Return the name of a side that another checkout runs."""
    return f"baseline-{side}"


def with_baseline(group: Group, our_sides: Collection[str]) -> Group:
    """Add two rows for each row of our servers: the baseline's, and ours to the baseline."""

    def old(side: str) -> str:
        return baseline_of(side) if side in our_sides else side

    rows = []
    for row in group.rows:
        rows.append(row)
        if row.ours in our_sides:
            plain = replace(row, bar=None, aim=None)
            theirs = row.theirs and old(row.theirs)
            rows += [
                replace(plain, name=f"{row.name}-baseline", ours=old(row.ours), theirs=theirs),
                replace(plain, name=f"{row.name}-change", theirs=old(row.ours), their_load=""),
            ]
    sides = tuple(dict.fromkeys(name for side in group.sides for name in (old(side), side)))
    return _select(replace(group, sides=sides, rows=tuple(rows)), [])


def _matches(row: Row, pattern: str) -> bool:
    return fnmatchcase(row.name, pattern) or fnmatchcase(row.group, pattern)


def _select(group: Group, patterns: list[str]) -> Group:
    rows = [r for r in group.rows if not patterns or any(_matches(r, p) for p in patterns)]
    needed = set().union(*(row.needs() for row in rows))
    return Group(
        group.name,
        tuple(side for side in group.sides if any(side == s for s, _ in needed)),
        tuple(load for load in group.loads if any(load.name == name for _, name in needed)),
        tuple(rows),
    )

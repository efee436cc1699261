"""Definition of all measured rows: loads, sides and required ratios.

A *side* is a way to run a cluster (`sides.py`). A *group* starts its sides in turn and runs its
loads on each start. A *row* compares one value of one load between two sides of a group, or our own
value with a fixed number. The option `--rows` selects rows by these names or by shell patterns.
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from fnmatch import fnmatchcase

from .shapes import Client, Group, Load, Row

SIZES = (128, 1024, 16 * 1024)

# OURS has the compiled twins, PURE is the default installation without them.
OURS, OURS_SYNC, OURS_ALONE, OURS_ONE = "ours", "ours-sync", "ours-alone", "ours-one"
# TLS between nodes, and with clients that want it.
OURS_TLS = "ours-tls"
OURS_ACL = "ours-acl"
# With users; with users and TLS on all links.
OURS_USERS, OURS_SECURED = "ours-users", "ours-secured"
# OURS_SYNC with a group address, as `ledgermq start` runs it.
OURS_ADDRESS = "ours-address"
# Several groups like that of OURS, by their number.
OURS_GROUPS = {2: "ours-2-groups", 4: "ours-4-groups"}
# With an archive in a folder, and in a bucket of MinIO on the same machine.
OURS_FOLDER, OURS_BUCKET = "ours-folder", "ours-bucket"
PURE, PURE_ALONE = "pure", "pure-alone"
JAVA, JAVA_ALONE = "java", "java-alone"
JAVA_5_ALONE = "java5-alone"
KAFKA = "kafka"
# Endpoints for gRPC clients, in front of the same brokers.
PROXY, JAVA_PROXY, PROXY_FLOOR = "mqproxy", "java-proxy", "proxy-floor"
# With users, and TLS from the clients to the proxy and from there on.
PROXY_SECURED = "mqproxy-secured"
# RocketMQ's proxy in front of a single master of Java.
JAVA_5_PROXY = "java5-proxy"
NATS, NATS_SYNC, NATS_SECURED = "nats", "nats-sync", "nats-secured"
ECHO = "echo"
RAFT_OURS, RAFT_PYSYNCOBJ = "raft-ours", "raft-pysyncobj"

# Bar and aim by load. Those of the lean generator apply to 128 B and 1 KiB.
_LEAN_BARS = {"64x1": (2.2, 3.0), "1x1": (3.0, None), "1x64": (3.2, 4.5), "batch32": (4.0, None)}
_LEAN_SYNC_BARS = {"64x1": (1.2, None), "1x64": (1.8, None), "1x1": (0.9, None)}
_JAVA_CLIENT_BARS = {
    "sync64": (1.8, 2.5), "sync1": (2.0, None), "async256": (2.0, None), "batch32": (2.5, None),
}  # fmt: skip
_NATS_BARS = {"1x64": (1.0, None), "8x64": (1.0, None), "64x1": (0.8, 1.1), "1x1": (0.8, 1.1)}
_FLEET_BARS = {
    "fleet-few-grpc-cpu": 4.0, "fleet-medium-grpc-cpu": 3.5, "fleet-medium-grpc-rate": 0.33,
    "fleet-medium-grpc-1k-p50": 4.0, "fleet-medium-grpc-1k-p99": 2.0,
}  # fmt: skip
_MODES = {OURS_SYNC: "-sync", PURE: "-pure", PURE_ALONE: "-pure"}
_NOTHING: dict[str, tuple[float, float | None]] = {}
# Messages/s sent for comparing latencies: half of Java's maximum with 64 connections.
EQUAL_RATE = 5000
# The same for pops: 80 % of the maximum of Java's master.
POP_RATE = 8400
CONSUMED = 400_000
# Unacknowledged sends of a flow, and messages of 1 KiB in a backlog.
FLOW_IN_FLIGHT, BACKLOG = 512, 200_000
# Unread messages of 1 KiB, and messages/s that others send meanwhile. There are more unread ones
# than a consumer can read during the measurement.
LAGGED, LAGGED_RATE = 1_000_000, 1000
# 625 topics of 16 queues.
MANY_TOPICS, MANY_QUEUES = 625, 16
# Messages of 1 KiB that fill a GB of the log; each takes at least 1,163 bytes.
GB_RECORDS = 870_000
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


def client_loads(client: Client, size: int) -> tuple[Load, ...]:
    """Return the loads of a real client: single sends from threads (tasks), or many in flight."""
    syncs = [Load(f"sync{n}", client=client, connections=n, size=size) for n in (1, 8, 64, 256)]
    asyncs = [Load(f"async{k}", client=client, in_flight=k, size=size) for k in (64, 256, 1024)]
    return (*syncs, *asyncs, Load("batch32", client=client, connections=8, batch=32, size=size))


def _size_name(size: int) -> str:
    return f"{size // 1024}k" if size >= 1024 else str(size)


def _rows(
    group: str,
    loads: Iterable[Load],
    ours: str,
    theirs: str,
    bars: Mapping[str, tuple[float, float | None]],
) -> list[Row]:
    """Make a row for the messages/s of each load; its name has the mode of our side."""
    found = []
    for load in loads:
        bar, aim = bars.get(load.name, (None, None))
        name = f"{group}-{load.name}{_MODES.get(ours, '')}"
        found.append(Row(name, group, load.name, "per_s", ours, theirs, bar=bar, aim=aim))
    return found


def _path_loads() -> tuple[Load, ...]:
    flow = Load("flat", kind="flow", in_flight=FLOW_IN_FLIGHT, size=1024)
    backlog = Load("backlog", kind="backlog", size=1024, count=BACKLOG)
    live = replace(flow, name="asyncio-1k", kind="live", client="python", rate=1000)
    # Sends can be many times faster than these deliveries, so their number is limited.
    feature = replace(flow, count=50_000)
    # The rows of servers are first, because those of clients leave topics behind.
    return (
        replace(flow, name="10k", rate=10_000),
        replace(flow, name="10k-ack-all", rate=10_000, variant="ack-all"),
        flow,
        replace(flow, name="follower", at_follower=True),
        replace(flow, name="3-groups", groups=3),
        replace(feature, name="transactions", variant="transaction", in_flight=64),
        replace(feature, name="timers", variant="timer"),
        replace(feature, name="delay-levels", variant="delay"),
        replace(feature, name="pops", variant="pop"),
        replace(flow, name="pops-at-rate", variant="pop", rate=POP_RATE),
        Load("grpc", connections=64, size=1024),
        backlog,
        replace(backlog, name="sync-backlog", client="blocking"),
        replace(backlog, name="asyncio-backlog", client="python"),
        live,
        # As with ledgermq, each message then reaches the consumer by itself.
        replace(live, name="asyncio-1k-no-linger", variant="no-linger"),
        Load("sync-send", kind="single-sends", client="blocking", size=1024),
    )


def _path_group() -> Group:
    """CPU time per message of 1 KiB from producer to consumer, beside a peer for each load."""

    def row(load: str, ours: str, theirs: str, bar: float, metric: str = "all_cpu_us") -> Row:
        name = f"path-{load}"
        return Row(name, "path", load, metric, ours, theirs, bar=bar, at_most=True, detailed=True)

    at_rate = replace(row("10k", OURS, NATS, 0.45), their_load="10k-ack-all")
    rows = (
        row("transactions", OURS_ALONE, JAVA_5_ALONE, 1.0),
        row("timers", OURS_ALONE, JAVA_5_ALONE, 0.8),
        row("delay-levels", OURS_ALONE, JAVA_5_ALONE, 1.0),
        row("pops", OURS_ALONE, JAVA_5_ALONE, 0.7),
        row("pops-at-rate", OURS_ALONE, JAVA_5_ALONE, 1.0, "p99_us"),
        at_rate,
        replace(at_rate, name="path-10k-p99", metric="p99_us", bar=1.0, detailed=False),
        replace(at_rate, name="path-10k-ack-each", their_load=""),
        row("3-groups", OURS, KAFKA, 0.9),
        row("backlog", OURS, KAFKA, 4.0),
        replace(row("follower", OURS, OURS, 1.5), their_load="flat"),
        row("sync-backlog", OURS, KAFKA, 6.0, "load_cpu_us"),
        row("sync-send", OURS, KAFKA, 0.8, "load_cpu_us"),
        replace(
            row("asyncio-1k", OURS, KAFKA, 0.8, "load_cpu_us"), their_load="asyncio-1k-no-linger"
        ),
        row("asyncio-backlog", OURS, KAFKA, 1.2, "load_cpu_us"),
        row("grpc", PROXY, PROXY_FLOOR, 1.7),
    )
    sides = (KAFKA, OURS, NATS, OURS_ALONE, JAVA_5_ALONE, PROXY, PROXY_FLOOR)
    return Group("path", sides, _path_loads(), rows)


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
    """The gRPC load of `fleet-few` beside Java, and beside a flow of NATS with an ack for each."""
    name = "fleet-peers"
    flow = Load("flow", "flow", in_flight=FLOW_IN_FLIGHT, size=1024)
    grpc = replace(flow, name="grpc", kind="fleet", variant="grpc", connections=4)
    rows = tuple(
        Row(f"{name}-{peer}-{figure}", name, grpc.name, metric, PROXY, side, load.name,
            at_most=metric != "per_s", detailed=metric != "per_s")
        for peer, side, load in (("java", JAVA_5_PROXY, grpc), ("nats", NATS, flow))
        for figure, metric in (("cpu", "all_cpu_us"), ("rate", "per_s"))
    )  # fmt: skip
    return Group(name, (PROXY, JAVA_5_PROXY, NATS), (grpc, flow), rows)


def _lean_group(size: int) -> Group:
    name = f"lean-{_size_name(size)}"
    barred = size <= 1024
    loads = lean_loads(size)
    rows = _rows(name, loads, OURS, JAVA, _LEAN_BARS if barred else _NOTHING)
    rows += _rows(name, loads, OURS_SYNC, JAVA, _LEAN_SYNC_BARS if barred else _NOTHING)
    sides: tuple[str, ...] = (OURS, JAVA, OURS_SYNC)
    if size == 128:
        rows += _rows(name, loads, PURE, JAVA, _NOTHING)
        sides += (PURE,)
    return Group(name, sides, loads, tuple(rows))


def _java_client_group(size: int) -> Group:
    name = f"java-client-{_size_name(size)}"
    loads = client_loads("java", size)
    rows = _rows(name, loads, OURS, JAVA, _JAVA_CLIENT_BARS if size == 128 else _NOTHING)
    if size == 128:
        rows += _rows(name, loads, OURS_SYNC, JAVA, _NOTHING)
    sides = (OURS, JAVA, OURS_SYNC) if size == 128 else (OURS, JAVA)
    return Group(name, sides, loads, tuple(rows))


def _python_client_group(size: int) -> Group:
    name = f"python-client-{_size_name(size)}"
    loads = client_loads("python", size)
    rows = _rows(name, loads, OURS, JAVA, _NOTHING)
    if size == 128:
        floors = (("sync64", 8000.0), ("async256", 20_000.0))
        rows += [
            Row(f"{name}-{load}-per-s", name, load, "per_s", OURS, None, bar=floor)
            for load, floor in floors
        ]
    return Group(name, (OURS, JAVA), loads, tuple(rows))


def _accounts_group() -> Group:
    """The cost of signatures and their check, for the client and for the leader."""
    name = "accounts"
    wanted = {"sync64", "async256"}
    loads = tuple(load for load in client_loads("python", 128) if load.name in wanted)
    rows = _rows(name, loads, OURS_ACL, OURS, _NOTHING)
    rows += [
        Row(f"{name}-cpu-{load.name}", name, load.name, "leader_cpu_us", OURS_ACL, OURS,
            at_most=True)
        for load in loads
    ]  # fmt: skip
    return Group(name, (OURS_ACL, OURS), loads, tuple(rows))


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


def _latency_group() -> Group:
    name = "latency"
    at_rate = Load("at-rate", connections=64, rate=EQUAL_RATE)
    rows = (
        Row("latency-p99", name, "at-rate", "p99_us", OURS, JAVA, bar=0.5, at_most=True),
        Row("latency-p50", name, "at-rate", "p50_us", OURS, JAVA, at_most=True),
        Row("latency-p99-sync", name, "at-rate", "p99_us", OURS_SYNC, JAVA, at_most=True),
    )
    return Group(name, (OURS, JAVA, OURS_SYNC), (at_rate,), rows)


def _cpu_group() -> Group:
    name = "cpu"
    loads = tuple(load for load in lean_loads(128) if load.name in {"64x1", "1x64", "batch32"})
    rows = tuple(
        Row(f"cpu-{part}-{load.name}", name, load.name, f"{part}_cpu_us", OURS, JAVA, at_most=True)
        for load in loads
        for part in ("leader", "follower", "all")
    )
    return Group(name, (OURS, JAVA), loads, rows)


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
    """CPU time per message of one group with SYNC_FLUSH, from which docs/operate.md computes."""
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


def _tls_group() -> Group:
    """What TLS costs; names of loads and sizes as for the lean generator."""
    name = "tls"
    shapes = {"64x1": (64, 1, 128), "1x64": (1, 64, 128), "1x64-16k": (1, 64, 16 << 10)}
    plain = [
        Load(load, client="python", connections=c, in_flight=k, size=size)
        for load, (c, k, size) in shapes.items()
    ]
    encrypted = [replace(load, name=f"{load.name}-tls", tls=True) for load in plain]
    rows = tuple(
        Row(f"tls-{metric}-{load.name}", name, f"{load.name}-tls", metric, OURS_TLS, OURS,
            load.name, at_most=metric != "per_s")
        for load in plain
        for metric in ("all_cpu_us", "load_cpu_us", "per_s")
    )  # fmt: skip
    return Group(name, (OURS, OURS_TLS), (*plain, *encrypted), rows)


def _proxy_group() -> Group:
    """Sends of gRPC clients, and what they cost the proxy's process."""
    name = "proxy"
    loads = tuple(load for load in lean_loads(128) if load.name in {"64x1", "1x64", "1x1"})
    rows = _rows(name, loads, PROXY, JAVA_PROXY, _NOTHING)
    rows += [
        Row(f"proxy-cpu-{load.name}", name, load.name, "proxy_cpu_us", PROXY, JAVA_PROXY,
            at_most=True)
        for load in loads
    ]  # fmt: skip
    rows.append(Row("proxy-memory", name, "64x1", "proxy_mb", PROXY, JAVA_PROXY, at_most=True))
    return Group(name, (PROXY, JAVA_PROXY), loads, tuple(rows))


def _nats_group(size: int) -> Group:
    name = f"nats-{_size_name(size)}"
    loads = tuple(load for load in lean_loads(size) if load.name in _NATS_BARS)
    bars = _NATS_BARS if size == 128 else _NOTHING
    rows = _rows(name, loads, OURS, NATS, bars) + _rows(name, loads, OURS_SYNC, NATS_SYNC, bars)
    rows += [
        replace(row, name=f"{row.name}-cpu", metric="all_cpu_us", bar=0.667, aim=0.5, at_most=True)
        for row in rows
    ]
    return Group(name, (OURS, NATS, OURS_SYNC, NATS_SYNC), loads, tuple(rows))


def _echo_group() -> Group:
    loads = tuple(load for load in lean_loads(128) if load.name in {"64x1", "1x64", "1x1"})
    rows = _rows("echo", loads, OURS, ECHO, {"64x1": (0.25, 0.35)})
    return Group("echo", (OURS, ECHO), loads, tuple(rows))


def _alone_group() -> Group:
    """A master without replication."""
    names = ("sync1", "sync64", "async256", "batch32")
    loads = tuple(load for load in client_loads("java", 128) if load.name in names)
    rows = _rows("alone", loads, PURE_ALONE, JAVA_ALONE, dict.fromkeys(names, (0.6, None)))
    rows += _rows("alone", loads, OURS_ALONE, JAVA_ALONE, dict.fromkeys(names, (0.6, 1.0)))
    return Group("alone", (OURS_ALONE, JAVA_ALONE, PURE_ALONE), loads, tuple(rows))


def _topics_group() -> Group:
    loads = tuple(
        Load(f"{n}", connections=8, in_flight=64, topics=n, queues=4) for n in (1, 16, 256)
    )
    return Group("topics", (OURS, JAVA), loads, tuple(_rows("topics", loads, OURS, JAVA, {})))


def _consume_group() -> Group:
    name = "consume"
    clients: tuple[Client, ...] = ("lean", "java")
    loads = (
        *(Load(c, kind="consume", client=c, connections=4, count=CONSUMED) for c in clients),
        Load("cold", kind="consume", connections=4, count=CONSUMED, cold=True),
        Load("lagging-warm", kind="lagging", connections=64, rate=LAGGED_RATE),
        Load("lagging-cold", kind="lagging", connections=64, rate=LAGGED_RATE, cold=True),
    )
    rows = (
        Row("consume-java", name, "java", "per_s", OURS, JAVA, bar=1.0),
        Row("consume-lean", name, "lean", "per_s", OURS, JAVA),
        Row("consume-cold", name, "cold", "per_s", OURS, JAVA),
        Row("lagging-send-p99", name, "lagging-cold", "p99_us", OURS, JAVA, at_most=True),
        Row("lagging-pull", name, "lagging-cold", "pull_per_s", OURS, JAVA),
        # Effect of disk reads on the latency of sends.
        Row("lagging-cold-to-warm", name, "lagging-cold", "p99_us", OURS, OURS, "lagging-warm",
            bar=2.0, at_most=True),
    )  # fmt: skip
    return Group(name, (OURS, JAVA), loads, rows)


def _failover_group() -> Group:
    row = Row("failover-kill", "failover", "kill", "gap_ms", OURS, JAVA, at_most=True)
    sync = Row("failover-kill-sync", "failover", "kill", "gap_ms", OURS_SYNC, JAVA, at_most=True)
    loads = (Load("kill", kind="failover", connections=4),)
    return Group("failover", (OURS, JAVA, OURS_SYNC), loads, (row, sync))


def _outages_group() -> Group:
    """What official clients notice when the leader ends; the slow sides get fewer faults."""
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
        rows += [
            replace(row, name=f"{row.name}-to-{side}", theirs=side, their_load=short.name)
            for side in (OURS_SYNC, JAVA)
        ]
    return Group(name, (OURS_ADDRESS, OURS_SYNC, JAVA), tuple(loads), tuple(rows))


def _footprint_group() -> Group:
    """Start time and memory; the loads run in this order on the same servers."""
    name = "footprint"
    loads = (
        Load("start", kind="start"),
        Load("idle", kind="memory"),
        Load("loaded", kind="memory", connections=64, in_flight=8),
        Load("million", kind="memory", connections=8, batch=32, count=1_000_000),
        Load("queues", kind="memory", connections=8, in_flight=64, count=50_000,
             topics=MANY_TOPICS, queues=MANY_QUEUES),
    )  # fmt: skip
    memory = tuple(
        Row(f"memory-{load.name}", name, load.name, "pss_mb", OURS, JAVA, bar=0.15, at_most=True)
        for load in loads[1:]
    )
    start = Row("start", name, "start", "start_s", OURS, JAVA, bar=0.25, at_most=True)
    node = Row("memory-secured", name, "idle", "largest_mb", OURS_SECURED, None, bar=35.0,
               at_most=True)  # fmt: skip
    return Group(name, (OURS, JAVA, OURS_SECURED), loads, (start, *memory, node))


def _long_log_group() -> Group:
    """One node with a growing log, which is killed and restarted at the end."""
    name = "long-log"
    shape = Load("", kind="grow", connections=8, batch=32, size=1024)
    loads = (
        replace(shape, name="1gb", count=GB_RECORDS),
        replace(shape, name="10gb", count=10 * GB_RECORDS),
        replace(shape, name="20gb", count=20 * GB_RECORDS),
        Load("recovery", kind="recover"),
    )
    rows = (
        Row("append-at-10gb", name, "10gb", "per_s", OURS_ONE, OURS_ONE, "1gb", 0.85),
        Row("append-at-20gb", name, "20gb", "per_s", OURS_ONE, OURS_ONE, "1gb", 0.85),
        Row("memory-at-20gb", name, "20gb", "pss_mb", OURS_ONE, OURS_ONE, "1gb", 1.2, at_most=True),
        Row("recovery-20gb", name, "recovery", "recovery_s", OURS_ONE, None, bar=5.0, at_most=True),
    )
    return Group(name, (OURS_ONE,), loads, rows)


def _growth_group() -> Group:
    name = "growth"
    loads = (
        Load("one-topic", connections=8, in_flight=64, queues=8),
        Load("10000-queues", connections=8, in_flight=64, topics=MANY_TOPICS, queues=MANY_QUEUES),
    )
    row = Row(name, name, "10000-queues", "per_s", OURS, OURS, their_load="one-topic", bar=0.85)
    return Group(name, (OURS,), loads, (row,))


def _raft_group() -> Group:
    name = "raft"
    shapes = ((1, 128), (64, 128), (512, 128), (512, 1024))
    loads = tuple(Load(f"{k}-{_size_name(s)}", kind="raft", in_flight=k, size=s) for k, s in shapes)
    sides = (RAFT_OURS, RAFT_PYSYNCOBJ)
    rows = _rows(name, loads, *sides, _NOTHING)
    rows += [
        Row(f"raft-{load.name}-p99", name, load.name, "p99_us", *sides, at_most=True)
        for load in loads
    ]
    return Group(name, sides, loads, tuple(rows))


GROUPS: tuple[Group, ...] = (
    _secured_group(),
    _path_group(),
    _fleet_group("few", 1, 4),
    _fleet_group("medium", 500, 1000),
    _fleet_peers_group(),
    *map(_lean_group, SIZES),
    _latency_group(),
    _cpu_group(),
    _groups_group(),
    _sizing_group(),
    _pure_group(),
    _tls_group(),
    _accounts_group(),
    _archive_group(),
    *map(_java_client_group, SIZES),
    *map(_python_client_group, (128, 1024)),
    *map(_nats_group, (128, 1024)),
    _proxy_group(),
    _echo_group(),
    _alone_group(),
    _topics_group(),
    _consume_group(),
    _failover_group(),
    _outages_group(),
    _footprint_group(),
    _growth_group(),
    _long_log_group(),
    _raft_group(),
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
        # The load programs are always those of this checkout.
        if row.ours in our_sides and row.metric != "load_cpu_us":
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

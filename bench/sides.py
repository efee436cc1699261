"""The sides: ways to run a measured cluster, each started in a new folder.

Only one of them runs at a time, because even an idle JVM uses processor time.
"""

from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any, Literal

from . import rows
from .programs import ROOT
from .shapes import Load

Protocol = Literal["remoting", "grpc", "nats", "kafka", "echo", "none"]

# Length of the load before the first measured row. HotSpot compiles code that has run thousands of
# times: Java's figures rise for 15 s with one connection per thread, and for a minute with its own
# client. CPython only needs to fill caches and create log files.
JVM_WARM_UP_S = 45.0
# Transactions, timers, delay levels and pops each have their own code.
JAVA_5_WARM_UP_S = 90.0
# A proxy and a broker share the cores with their compilers.
JAVA_5_PROXY_WARM_UP_S = 320.0
# Kafka's three JVMs share the cores with their compilers, which need four minutes on two of them.
KAFKA_WARM_UP_S = 240.0
WARM_UP_S = 2.0
_SENDS = (Load("warm-up", connections=64), Load("warm-up", connections=8, in_flight=64))
# A JIT compiler needs many requests, so few messages are in flight and none linger.
_SMALL_FLOW = Load("warm-up", kind="flow", in_flight=16, size=1024)
_KAFKA_FLOWS = (
    *[replace(_SMALL_FLOW, variant="no-linger", groups=3)] * 11,
    replace(_SMALL_FLOW, in_flight=rows.FLOW_IN_FLIGHT, groups=3),
)
# Only flows sign their requests and use TLS.
_FLOWS = (replace(_SMALL_FLOW, in_flight=rows.FLOW_IN_FLIGHT),)
_FLEETS = (replace(_FLOWS[0], kind="fleet", variant="grpc"),)
# Pops are first, because the broker checks their acknowledgements 30 s later.
_FEATURE_FLOWS = tuple(
    replace(_SMALL_FLOW, variant=variant) for variant in ("pop", "timer", "delay", "transaction")
)


@dataclass(frozen=True, slots=True)
class Side:
    """One way to run a cluster.

    Attributes:
        title: name for people.
        protocol: protocol of its load; "none": the load starts its own processes.
        open: returns the context manager of the servers for a folder.
        expected_start_s: for estimating the remaining time.
        warm_up_s: load before the first measured row of a start.
        module: the program of a load that starts its own processes.
        warm_up: the loads that share `warm_up_s`.
    """

    title: str
    protocol: Protocol
    open: Callable[[Path], AbstractContextManager[Any]]
    expected_start_s: float = 2.0
    warm_up_s: float = WARM_UP_S
    module: str = ""
    warm_up: tuple[Load, ...] = _SENDS


def _ours(
    checkout: Path,
    folder: Path,
    *,
    flush: str = "ASYNC_FLUSH",
    pure: bool = False,
    brokers: int = 3,
    conf: Mapping[str, str] | None = None,
) -> AbstractContextManager[Any]:
    from .peers import ours  # noqa: PLC0415 - `list` and `table` start nothing

    launcher = ours.InstalledLauncher(checkout, pure=pure)
    return ours.group(folder, flush=flush, brokers=brokers, conf=conf, launcher=launcher)


def _ours_with_accounts(checkout: Path, folder: Path) -> AbstractContextManager[Any]:
    from .peers import ours  # noqa: PLC0415 - as above

    return ours.group_with_accounts(folder, ours.InstalledLauncher(checkout, pure=False))


def _ours_with_users(checkout: Path, folder: Path, *, tls: bool) -> AbstractContextManager[Any]:
    from .peers import ours, secured  # noqa: PLC0415 - as above

    return secured.group(folder, ours.InstalledLauncher(checkout, pure=False), tls=tls)


def _ours_with_address(checkout: Path, folder: Path) -> AbstractContextManager[Any]:
    from tests.support.cluster import group_address  # noqa: PLC0415 - as above

    return _ours(checkout, folder, flush="SYNC_FLUSH", conf=group_address(folder))


def _ours_with_archive(
    checkout: Path, folder: Path, *, in_bucket: bool
) -> AbstractContextManager[Any]:
    from .peers import ours  # noqa: PLC0415 - as above

    launcher = ours.InstalledLauncher(checkout, pure=False)
    return ours.group_with_archive(folder, launcher, in_bucket=in_bucket)


def _ours_alone(checkout: Path, folder: Path, *, pure: bool = False) -> AbstractContextManager[Any]:
    from .peers import ours  # noqa: PLC0415 - as above

    return ours.single(folder, launcher=ours.InstalledLauncher(checkout, pure=pure))


def _ours_groups(checkout: Path, folder: Path, *, count: int) -> AbstractContextManager[Any]:
    from .peers import groups, ours  # noqa: PLC0415 - as above

    return groups.running(folder, count, ours.InstalledLauncher(checkout, pure=False))


def _mqproxy(checkout: Path, folder: Path) -> AbstractContextManager[Any]:
    from .peers import proxies  # noqa: PLC0415 - as above

    return proxies.mqproxy(folder, checkout)


def _mqproxy_secured(checkout: Path, folder: Path) -> AbstractContextManager[Any]:
    from .peers import ours, secured  # noqa: PLC0415 - as above

    launcher = ours.InstalledLauncher(checkout, pure=False)
    return secured.group(folder, launcher, tls=True, with_proxy=True)


def _proxy_floor(folder: Path) -> AbstractContextManager[Any]:
    from .peers import proxies  # noqa: PLC0415 - as above

    return proxies.floor(folder)


def _java_proxy(folder: Path) -> AbstractContextManager[Any]:
    from .peers import proxies  # noqa: PLC0415 - as above

    return proxies.java(folder)


def _java_5_with_proxy(folder: Path) -> AbstractContextManager[Any]:
    from .peers import java, proxies  # noqa: PLC0415 - as above

    return proxies.java(folder, java.single(folder, java.VERSION_5))


def _java(folder: Path) -> AbstractContextManager[Any]:
    from .peers import java  # noqa: PLC0415 - as above

    return java.group(folder)


def _java_alone(folder: Path) -> AbstractContextManager[Any]:
    from .peers import java  # noqa: PLC0415 - as above

    return java.single(folder)


def _java_5_alone(folder: Path) -> AbstractContextManager[Any]:
    from .peers import java  # noqa: PLC0415 - as above

    return java.single(folder, java.VERSION_5)


def _kafka(folder: Path) -> AbstractContextManager[Any]:
    from .peers import kafka  # noqa: PLC0415 - as above

    return kafka.KafkaGroup(folder)


def _nats(*, sync_always: bool) -> Callable[[Path], AbstractContextManager[Any]]:
    def open_(folder: Path) -> AbstractContextManager[Any]:
        from . import tools  # noqa: PLC0415 - as above
        from .peers import nats  # noqa: PLC0415

        return nats.NatsGroup(folder, tools.build_nats(), sync_always=sync_always)

    return open_


def _nats_secured(folder: Path) -> AbstractContextManager[Any]:
    from . import tools  # noqa: PLC0415 - as above
    from .peers import secured  # noqa: PLC0415

    return secured.nats_group(folder, tools.build_nats())


def _echo(folder: Path) -> AbstractContextManager[Any]:
    from .peers import echo  # noqa: PLC0415 - as above

    return echo.EchoPeer(folder)


class Nothing:
    """Context manager for loads that start their own processes."""

    name = ""
    start_s = 0.0

    def __init__(self, _folder: Path) -> None:
        self.processes: dict[str, int] = {}

    def __enter__(self) -> "Nothing":
        return self

    def __exit__(self, *_: object) -> None:
        pass


def our_sides(checkout: Path) -> dict[str, Side]:
    """Return the sides that run the servers of a checkout of ledgermq."""

    def side(title: str, open_: Callable[..., AbstractContextManager[Any]], **how: object) -> Side:
        return Side(f"ledgermq {title}", "remoting", partial(open_, checkout, **how))

    # The lean generator's sends have no account.
    signed = tuple(replace(load, client="python") for load in _SENDS)
    accounts = replace(side("compiled, aclEnable=true", _ours_with_accounts), warm_up=signed)
    return {
        rows.OURS: side("compiled, ASYNC_FLUSH", _ours),
        rows.OURS_ACL: accounts,
        **{
            name: replace(side(title, _ours_with_users, tls=tls), warm_up=_FLOWS)
            for name, title, tls in (
                (rows.OURS_USERS, "compiled, users", False),
                (rows.OURS_SECURED, "compiled, users and TLS", True),
            )
        },
        rows.OURS_SYNC: side("compiled, SYNC_FLUSH", _ours, flush="SYNC_FLUSH"),
        rows.OURS_ADDRESS: side("compiled, SYNC_FLUSH, group address", _ours_with_address),
        rows.OURS_TLS: side("compiled, TLS", _ours, conf={"tls.server.mode": "permissive"}),
        rows.OURS_FOLDER: side("compiled, archive folder", _ours_with_archive, in_bucket=False),
        rows.OURS_BUCKET: side("compiled, archive bucket", _ours_with_archive, in_bucket=True),
        rows.OURS_ALONE: side("compiled, single master", _ours_alone),
        rows.OURS_ONE: side("compiled, group of one", _ours, brokers=1),
        **{
            name: side(f"compiled, {count} groups", _ours_groups, count=count)
            for count, name in rows.OURS_GROUPS.items()
        },
        rows.PURE: side("pure, ASYNC_FLUSH", _ours, pure=True),
        rows.PURE_ALONE: side("pure, single master", _ours_alone, pure=True),
        rows.PROXY: Side("mqproxy before ledgermq", "grpc", partial(_mqproxy, checkout)),
        rows.PROXY_SECURED: Side(
            "mqproxy, users and TLS", "grpc", partial(_mqproxy_secured, checkout), warm_up=_FLEETS
        ),
    }


def baseline_sides(checkout: Path) -> dict[str, Side]:
    """Return the sides of another checkout, under the names that `rows.with_baseline` uses."""
    return {
        rows.baseline_of(name): replace(side, title=f"baseline: {side.title}")
        for name, side in our_sides(checkout).items()
    }


SIDES = our_sides(ROOT) | {
    rows.JAVA: Side("Java DLedger, ASYNC_FLUSH", "remoting", _java, 9.0, JVM_WARM_UP_S),
    rows.JAVA_ALONE: Side("Java, single master", "remoting", _java_alone, 6.0, JVM_WARM_UP_S),
    rows.JAVA_5_ALONE: Side(
        "Java 5, single master",
        "remoting",
        _java_5_alone,
        20.0,
        JAVA_5_WARM_UP_S,
        warm_up=_FEATURE_FLOWS,
    ),
    rows.KAFKA: Side("Kafka RF 3", "kafka", _kafka, 25.0, KAFKA_WARM_UP_S, warm_up=_KAFKA_FLOWS),
    rows.PROXY_FLOOR: Side("minimal proxy before ledgermq", "grpc", _proxy_floor),
    rows.JAVA_PROXY: Side(
        "RocketMQ's proxy before ledgermq", "grpc", _java_proxy, 12.0, JVM_WARM_UP_S
    ),
    rows.JAVA_5_PROXY: Side(
        "RocketMQ's proxy before Java 5, single master",
        "grpc",
        _java_5_with_proxy,
        30.0,
        JAVA_5_PROXY_WARM_UP_S,
        warm_up=(replace(_FLEETS[0], connections=4),) * 8,
    ),
    rows.NATS: Side("NATS JetStream R3", "nats", _nats(sync_always=False)),
    rows.NATS_SYNC: Side("NATS JetStream R3, sync always", "nats", _nats(sync_always=True)),
    rows.NATS_SECURED: Side("NATS R3, user and TLS", "nats", _nats_secured, warm_up=_FLOWS),
    rows.ECHO: Side("bare asyncio echo", "echo", _echo, 0.5, 1.0),
    rows.RAFT_OURS: Side("our Raft core", "none", Nothing, 0.0, 0.0, "bench.raft_ours"),
    rows.RAFT_PYSYNCOBJ: Side("pysyncobj", "none", Nothing, 0.0, 0.0, "bench.raft_pysyncobj"),
}

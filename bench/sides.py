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

Protocol = Literal["remoting", "grpc", "nats"]

# Length of the load before the first measured row. HotSpot compiles code that has run thousands of
# times: Java's figures rise for at least 15 s. CPython only needs to fill caches and create log
# files.
# On two cores, the compilers of four JVMs still take over half a core after 45 s.
JVM_WARM_UP_S = 150.0
WARM_UP_S = 2.0
_SENDS = (Load("warm-up", connections=64), Load("warm-up", connections=8, in_flight=64))
# Only flows sign their requests and use TLS.
_FLOWS = (Load("warm-up", kind="flow", in_flight=rows.FLOW_IN_FLIGHT, size=1024),)
_FLEETS = (replace(_FLOWS[0], kind="fleet", variant="grpc"),)


@dataclass(frozen=True, slots=True)
class Side:
    """One way to run a cluster.

    Attributes:
        title: name for people.
        protocol: protocol of its load.
        open: returns the context manager of the servers for a folder.
        expected_start_s: for estimating the remaining time.
        warm_up_s: load before the first measured row of a start.
        warm_up: the loads that share `warm_up_s`.
    """

    title: str
    protocol: Protocol
    open: Callable[[Path], AbstractContextManager[Any]]
    expected_start_s: float = 2.0
    warm_up_s: float = WARM_UP_S
    warm_up: tuple[Load, ...] = _SENDS


def _ours(
    checkout: Path,
    folder: Path,
    *,
    flush: str = "ASYNC_FLUSH",
    pure: bool = False,
    conf: Mapping[str, str] | None = None,
) -> AbstractContextManager[Any]:
    from .peers import ours  # noqa: PLC0415 - `list` and `table` start nothing

    launcher = ours.InstalledLauncher(checkout, pure=pure)
    return ours.group(folder, flush=flush, conf=conf, launcher=launcher)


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


def _ours_alone(checkout: Path, folder: Path) -> AbstractContextManager[Any]:
    from .peers import ours  # noqa: PLC0415 - as above

    return ours.single(folder, launcher=ours.InstalledLauncher(checkout, pure=False))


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


def _java_proxy(folder: Path) -> AbstractContextManager[Any]:
    from .peers import proxies  # noqa: PLC0415 - as above

    return proxies.java(folder)


def _java(folder: Path) -> AbstractContextManager[Any]:
    from .peers import java  # noqa: PLC0415 - as above

    return java.group(folder)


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


def our_sides(checkout: Path) -> dict[str, Side]:
    """Return the sides that run the servers of a checkout of ledgermq."""

    def side(title: str, open_: Callable[..., AbstractContextManager[Any]], **how: object) -> Side:
        return Side(f"ledgermq {title}", "remoting", partial(open_, checkout, **how))

    return {
        rows.OURS: side("compiled, ASYNC_FLUSH", _ours),
        **{
            name: replace(side(title, _ours_with_users, tls=tls), warm_up=_FLOWS)
            for name, title, tls in (
                (rows.OURS_USERS, "compiled, users", False),
                (rows.OURS_SECURED, "compiled, users and TLS", True),
            )
        },
        rows.OURS_SYNC: side("compiled, SYNC_FLUSH", _ours, flush="SYNC_FLUSH"),
        rows.OURS_ADDRESS: side("compiled, SYNC_FLUSH, group address", _ours_with_address),
        rows.OURS_FOLDER: side("compiled, archive folder", _ours_with_archive, in_bucket=False),
        rows.OURS_BUCKET: side("compiled, archive bucket", _ours_with_archive, in_bucket=True),
        rows.OURS_ALONE: side("compiled, single master", _ours_alone),
        **{
            name: side(f"compiled, {count} groups", _ours_groups, count=count)
            for count, name in rows.OURS_GROUPS.items()
        },
        rows.PURE: side("pure, ASYNC_FLUSH", _ours, pure=True),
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
    rows.JAVA_PROXY: Side(
        "RocketMQ's proxy before ledgermq", "grpc", _java_proxy, 12.0, JVM_WARM_UP_S
    ),
    rows.NATS: Side("NATS JetStream R3", "nats", _nats(sync_always=False)),
    rows.NATS_SYNC: Side("NATS JetStream R3, sync always", "nats", _nats(sync_always=True)),
    rows.NATS_SECURED: Side("NATS R3, user and TLS", "nats", _nats_secured, warm_up=_FLOWS),
}

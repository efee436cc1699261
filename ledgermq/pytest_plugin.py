"""The pytest fixtures: `ledgermq_cluster`, and its variants for gRPC, chaos and whole test runs.

pytest loads this module in every run where ledgermq is installed, so it imports nothing more.
"""

import inspect
import warnings
from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from ledgermq.testing import Cluster, SyncCluster


@pytest.fixture
def ledgermq_cluster(
    request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Cluster | SyncCluster]:
    """Three real brokers for one test; NAMESRV_ADDR has their address.

    A test that is a coroutine awaits the methods (`Cluster` of ledgermq.testing), any other calls
    them (`SyncCluster`).
    """
    yield from _running(request, monkeypatch)


@pytest.fixture
def ledgermq_grpc_cluster(
    request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Cluster | SyncCluster]:
    """Like `ledgermq_cluster`, with mqproxy for gRPC clients; ROCKETMQ_ENDPOINT has its address."""
    yield from _running(request, monkeypatch, grpc=True)


@pytest.fixture
def ledgermq_chaos_cluster(
    request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Cluster | SyncCluster]:
    """Like `ledgermq_cluster`, with toxiproxy on its links: for `partition`, `latency`, `links`."""
    yield from _running(request, monkeypatch, toxiproxy=True)


@pytest.fixture(scope="session")
def ledgermq_session_cluster() -> Iterator[SyncCluster]:
    """Three real brokers for the whole test run, for programs that keep their clients.

    NAMESRV_ADDR has their address. Messages and offsets stay from one test to the next.
    """
    from ledgermq.testing import cluster  # noqa: PLC0415  # see above

    _warn_of_running_clients()
    with cluster() as running, pytest.MonkeyPatch.context() as patch:
        patch.setenv("NAMESRV_ADDR", running.nameserver)
        yield running


def _running(
    request: pytest.FixtureRequest,
    monkeypatch: pytest.MonkeyPatch,
    *,
    grpc: bool = False,
    toxiproxy: bool = False,
) -> Iterator[Cluster | SyncCluster]:
    from ledgermq.testing import Cluster, cluster  # noqa: PLC0415  # see above

    _warn_of_running_clients()
    with cluster(grpc=grpc, toxiproxy=toxiproxy) as running:
        monkeypatch.setenv("NAMESRV_ADDR", running.nameserver)
        if grpc:
            monkeypatch.setenv("ROCKETMQ_ENDPOINT", running.endpoint)
        is_coroutine = inspect.iscoroutinefunction(inspect.unwrap(request.function))
        yield Cluster(running) if is_coroutine else running


def _warn_of_running_clients() -> None:
    from ledgermq.client.routing.instance import STARTED  # noqa: PLC0415  # see above

    for client in list(STARTED):
        if client.name_servers.follows_environment and not client.transport.closed:
            warnings.warn(
                f"{client.transport.name} was started before the fixture, and uses the cluster at"
                f" {client.name_servers.text}, not the test's. Start it in the test",
                RuntimeWarning,
                stacklevel=2,
            )

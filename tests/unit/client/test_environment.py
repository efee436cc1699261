"""The cluster of a client without `nameserver=`, when NAMESRV_ADDR changes before its start."""

from contextlib import ExitStack, nullcontext
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from ledgermq import (
    Admin,
    Consumer,
    Producer,
    PullConsumer,
    Reader,
    SimpleConsumer,
    pytest_plugin,
    sync,
    testing,
)

OTHER = "127.0.0.1:1"


@pytest.fixture
def as_test_cluster(monkeypatch):
    """Return a function that enters `testing.cluster` for an address, without processes."""

    def enter(address):
        processes = SimpleNamespace(settings=SimpleNamespace(name_server=address))
        monkeypatch.setattr(testing, "temporary_cluster", lambda *_, **__: nullcontext(processes))
        monkeypatch.setattr(testing, "SyncCluster", Mock())
        return testing.cluster()

    return enter


@pytest.mark.parametrize("kind", [Producer, Consumer, PullConsumer, SimpleConsumer, Reader])
async def test_client_keeps_the_address_of_its_creation(cluster, monkeypatch, caplog, kind):
    monkeypatch.setenv("NAMESRV_ADDR", cluster.nameserver)
    client = kind(*{Producer: ["g"], Reader: []}.get(kind, ["g", "T"]))
    monkeypatch.setenv("NAMESRV_ADDR", OTHER)
    async with client:
        [warning] = caplog.messages
    assert f"keeps {cluster.nameserver}: $NAMESRV_ADDR has changed to {OTHER}" in warning


def test_blocking_client_keeps_the_address_of_its_creation(remote, monkeypatch):
    monkeypatch.setenv("NAMESRV_ADDR", remote.nameserver)
    producer = sync.Producer("pg")
    monkeypatch.setenv("NAMESRV_ADDR", OTHER)
    with producer:
        producer.send("T", b"x")
    assert remote.cluster.bodies("T") == [b"x"]


@pytest.mark.parametrize(
    ("at_creation", "at_start", "of_tests", "used", "warns"),
    [
        ("", "b:1", [], "b:1", False),
        ("", "", [], "localhost:9876", False),
        ("a:1", "", [], "a:1", False),
        ("a:1", "a:1", [], "a:1", False),
        ("a:1", "b:1", [], "a:1", True),
        pytest.param("a:1", "b:1", ["b:1"], "b:1", False, id="a test redirects"),
        pytest.param("a:1", "a:1", ["b:1"], "a:1", False, id="a test leaves the variable"),
        pytest.param("a:1", "b:1", ["a:1", "b:1"], "a:1", True, id="a test has two clusters"),
    ],
)
async def test_address_at_the_start(
    as_test_cluster, monkeypatch, caplog, at_creation, at_start, of_tests, used, warns
):
    monkeypatch.setenv("NAMESRV_ADDR", at_creation)
    admin = Admin()
    monkeypatch.setenv("NAMESRV_ADDR", at_start)
    with ExitStack() as stack:
        for address in of_tests:
            stack.enter_context(as_test_cluster(address))
        async with admin:
            assert admin._session.name_server == used
    assert len(caplog.messages) == warns


async def test_redirection_ends_with_the_test_cluster(as_test_cluster, monkeypatch):
    monkeypatch.setenv("NAMESRV_ADDR", "a:1")
    admin = Admin()
    monkeypatch.setenv("NAMESRV_ADDR", "b:1")
    with as_test_cluster("b:1"):
        await admin.start()
        await admin.close()
    async with admin:
        assert admin._session.name_server == "a:1"


async def test_fixture_warns_of_a_client_that_runs_already(cluster, monkeypatch):
    monkeypatch.setenv("NAMESRV_ADDR", cluster.nameserver)
    async with Producer("pg"):
        with pytest.warns(RuntimeWarning, match='Producer "pg" was started before the fixture'):
            pytest_plugin._warn_of_running_clients()

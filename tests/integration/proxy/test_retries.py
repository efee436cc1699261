"""A gRPC client's retry is stored once, also through another mqproxy and with two broker groups."""

import pytest

from ledgermq.base.errors import PeerError
from ledgermq.proxy.clients import send_history
from ledgermq.proxy.schema import pb
from tests.support.brokers import behind_its_commits, pull_all
from tests.unit.proxy.endpoint import Endpoint, message

OK = 20000


async def send(endpoint, body, language="JAVA", *, born_s=1, client=None, **more):
    messages = [message("T", body, born_timestamp={"seconds": born_s})]
    headers = {"x-mq-language": language}
    response = await endpoint.ask(
        "SendMessage", messages=messages, client=client or language, headers=headers, **more
    )
    return response.status.code


async def test_retry_through_another_proxy(tmp_path):
    async with Endpoint(tmp_path) as first, first.other_group("other") as other:
        groups, bodies = (first.group, other), [b"%d" % n for n in range(10)]
        for group in groups:
            await first.create("T", at=group)
        assert {await send(first, body) for body in bodies} == {OK}
        for group in groups:
            (await group.leader()).requests.recent.__init__()
        async with first.other_proxy() as second:
            assert {await send(second, body, born_s=2) for body in bodies[::3]} == {OK}
        here, there = [await pull_all(group, "T") for group in groups]
        assert here
        assert there
        assert sorted(m.body for m in here + there) == bodies


@pytest.mark.thorough
@pytest.mark.parametrize("starts", [True, False], ids=["starts", "reconnects"])
async def test_only_a_client_that_reconnects_begins_with_retries(tmp_path, starts):
    route = {"topic": {"name": "T"}, "endpoints": {"addresses": [{"host": "far", "port": 9}]}}
    async with Endpoint(tmp_path) as endpoint:
        await endpoint.create("T")
        if starts:
            await endpoint.ask("QueryRoute", **route)
        with endpoint.telemetry(pb.Settings(client_type=1, publishing={})) as stream:
            await stream.command()
            (client,) = endpoint.app._clients.all()
            assert client.history.start(stream.remote, "id", 1, 9)[:2] == (True, not starts)
            assert client.history.start("another:1", "id", 1, 9).again


@pytest.mark.thorough
@pytest.mark.parametrize("language", ["GO", "PYTHON", "HTTP", "DOTNET"])
async def test_retry_after_a_timeout(tmp_path, monkeypatch, language):
    monkeypatch.setattr(send_history, "_FIRST_MS", 0)
    async with Endpoint(tmp_path) as endpoint:
        await endpoint.create("T")
        await send(endpoint, b"first", language)
        leader = await endpoint.group.leader()
        with behind_its_commits(leader):
            assert await send(endpoint, b"late", language, timeout_ms=500) != OK
        await send(endpoint, b"next", language)
        leader.requests.recent.__init__()
        assert await send(endpoint, b"late", language) == OK
        assert [m.body for m in await pull_all(endpoint.group, "T")] == [b"first", b"late", b"next"]


@pytest.mark.thorough
@pytest.mark.parametrize("is_unsure", [False, True], ids=["first call", "after an unsure call"])
async def test_a_full_disk_stores_nothing_of_this_call(tmp_path, monkeypatch, is_unsure):
    full = "service not available now: the broker's disk needs room"
    async with Endpoint(tmp_path) as endpoint:
        await endpoint.create("T")
        await send(endpoint, b"first")
        leader = await endpoint.group.leader()
        if is_unsure:
            deposed = PeerError(1, "the leader has stepped down: the message may be stored")
            monkeypatch.setattr(leader.node, "_refuse_all", lambda *_: deposed)
            assert await send(endpoint, b"x", timeout_ms=500) != OK
        monkeypatch.setattr(leader.node, "_refuse_all", lambda *_: PeerError(14, full))
        response = await endpoint.ask(
            "SendMessage",
            messages=[message("T", b"x", born_timestamp={"seconds": 1})],
            client="JAVA",
            headers={"x-mq-language": "JAVA"},
            timeout_ms=1500,
        )
    assert full in response.status.message
    assert response.status.code == (50400 if is_unsure else 50001)
    assert ("may have been stored" if is_unsure else "was not stored") in response.status.message


async def test_equal_sends_of_different_clients_are_all_stored(tmp_path):
    async with Endpoint(tmp_path) as first, first.other_proxy() as second:
        await first.create("T")
        for n, endpoint in enumerate((first, first, second)):
            for language in ("JAVA", "GO", "PYTHON"):
                assert await send(endpoint, b"x", language, client=f"{language}{n}") == OK
            for language in ("HTTP", "DOTNET"):  # even their client ids can be equal
                assert await send(endpoint, b"x", language) == OK
        assert [list(m.user_properties) for m in await first.receive("T")] == [[]] * 15


async def test_calls_that_share_an_id_are_all_stored(tmp_path):
    async with Endpoint(tmp_path) as endpoint:
        await endpoint.create("T")
        for language in ("CPP", "RUST", "PYTHON", "unknown") * 2:
            assert await send(endpoint, language.encode(), language) == OK
        assert len(await pull_all(endpoint.group, "T")) == 8

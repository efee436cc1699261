"""The dashboard on a real broker in this process: pages, live content, login and guards."""

import asyncio
import html
import re
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace
from typing import cast
from urllib.parse import quote

import aiohttp
import pytest

from ledgermq.base.errors import CallerError
from ledgermq.base.net import listening
from ledgermq.base.net.listening import port_trouble
from ledgermq.client.admin.admin import Admin
from ledgermq.client.admin.groups import group_settings
from ledgermq.client.consumer.pull_consumer import PullConsumer
from ledgermq.client.consumer.push_consumer import Consumer
from ledgermq.client.consumer.simple_consumer import SimpleConsumer
from ledgermq.client.errors import AdminError
from ledgermq.client.producer.producer import Producer
from ledgermq.client.producer.transaction_producer import TransactionProducer
from ledgermq.dashboard.drill import DrillNode, DrillState
from ledgermq.dashboard.reading import ReadingSession
from ledgermq.dashboard.routes import PAGES
from ledgermq.dashboard.server import Dashboard, Settings
from ledgermq.dashboard.users import Users
from ledgermq.dashboard.watch import Watch
from ledgermq.remoting.bodies.health import GroupReport
from ledgermq.remoting.bodies.route import BrokerData, ClusterInfo
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from tests.support import free_ports, until
from tests.support.access import ADMIN
from tests.support.brokers import Brokers, with_accounts
from tests.support.users import WITH_USERS
from tests.unit.proxy.endpoint import Endpoint

TOKEN = 'name="token" value="([^"]+)"'
MARKUP = "<b id=evil>order</b>"


@pytest.fixture
async def where(tmp_path: Path) -> AsyncIterator[str]:
    """The name server of a group of one node with a message."""
    async with Brokers(tmp_path, name_servers=1) as group:
        await group.leader()
        address = f"127.0.0.1:{group.name_servers[0].port}"
        async with Admin(address) as admin, Producer("shop", address) as producer:
            await until(admin.topics, what="the broker's registration")
            await admin.create_topic("Orders", queues=1)
            await producer.send("Orders", MARKUP, tag="<i>", properties={"<u>": "<s>"})
        yield address


@pytest.fixture
async def browser() -> AsyncIterator[aiohttp.ClientSession]:
    jar = aiohttp.CookieJar(unsafe=True)  # cookies of 127.0.0.1
    async with aiohttp.ClientSession(cookie_jar=jar) as session:
        yield session


async def text_of(browser: aiohttp.ClientSession, url: str, status: int = 200) -> str:
    async with browser.get(url) as answer:
        assert answer.status == status
        return await answer.text()


async def page_with(
    browser: aiohttp.ClientSession, url: str, text: str, status: int = 200, count: int | None = None
) -> str:
    """Ask for a page until it has `text`, `count` times if given.

    Pages leave out a broker that has been silent for a moment, as on a busy machine.
    """

    async def page() -> str | None:
        found = html.unescape(await text_of(browser, url, status))
        return found if (text in found if count is None else found.count(text) == count) else None

    shown = await until(page, what=f"{text!r} at {url}")
    assert isinstance(shown, str)
    return shown


async def test_pages_show_users_texts_as_text(where: str, browser: aiohttp.ClientSession) -> None:
    async with Dashboard(Settings(where, port=0)) as dashboard:
        for path in PAGES:
            assert "<h1>" in await text_of(browser, dashboard.url + path)
        place = "topic=Orders&broker=RaftNode00&queue=0&offset=0"
        for path in ("/messages?topic=Orders", f"/message?{place}", f"/topics?q={MARKUP}"):
            page = await text_of(browser, dashboard.url + path)
            assert "&lt;b id=evil&gt;" in page
            assert "<b id=evil>" not in page


async def test_errors_name_the_cause(where: str, browser: aiohttp.ClientSession) -> None:
    async with Dashboard(Settings(where, port=0)) as dashboard:
        for path, status, text in (
            ("/topic?name=missing", 200, "topic missing"),
            ("/broker?address=127.0.0.1:1", 200, "the cluster has no broker 127.0.0.1:1"),
            ("/messages?topic=Orders&begin=soon", 200, "Write it like 2025-11-21T09:30:00"),
            ("/message?topic=Orders&broker=RaftNode00&offset=7", 200, "has no message 7"),
            ("/dead-letters/export?group=none", 409, "has no topic %DLQ%none"),
        ):
            await page_with(browser, dashboard.url + path, text, status)


async def test_messages_are_found_by_both_ids(where: str, browser: aiohttp.ClientSession) -> None:
    async with Dashboard(Settings(where, port=0)) as dashboard:
        place = "topic=Orders&broker=RaftNode00&queue=0&offset=0"
        page = await page_with(browser, f"{dashboard.url}/message?{place}", "</code>")
        ids = re.findall("<code>([0-9A-F]{32})</code>", page)
        assert len(set(ids)) == 2
        for searched, count in (*((msg_id, 1) for msg_id in ids), ("7F" * 16, 0), ("order", 0)):
            found = f"{dashboard.url}/messages?topic=Orders&by=id&q={searched}"
            await page_with(browser, found, "/message?topic=Orders", count=count)


async def test_pages_of_servers_with_accounts(
    tmp_path: Path, browser: aiohttp.ClientSession, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("LEDGERMQ_ACCESS_KEY", ADMIN.access_key)
    monkeypatch.setenv("LEDGERMQ_SECRET_KEY", ADMIN.secret_key)
    async with with_accounts(tmp_path) as where:
        async with Admin(where) as admin:
            await admin.create_topic("Orders", queues=1)
        async with Dashboard(Settings(where, port=0)) as dashboard:
            for path in ("/topics", "/login", "/users?token=guessed"):
                assert "that it printed" in await text_of(browser, dashboard.url + path, 403)
            async with browser.get(dashboard.first_url("/topics")) as answer:
                assert (answer.status, str(answer.url)) == (200, f"{dashboard.url}/topics")
            for path in ("/topics", "/topic?name=Orders", "/messages?topic=Orders"):
                page = await page_with(browser, dashboard.url + path, "Orders")
                assert "AclException" not in page


async def test_refused_keys_are_named_as_the_cause_of_a_refused_change(
    tmp_path: Path, browser: aiohttp.ClientSession
) -> None:
    async with (
        Brokers(tmp_path, name_servers=1, **WITH_USERS) as group,
        Dashboard(Settings(await group.name_server(), port=0)) as dashboard,
    ):
        await page_with(browser, f"{dashboard.url}/topics", "The brokers refuse the keys")
        form = {"name": "Orders", "token": dashboard._guard._token}
        async with browser.post(f"{dashboard.url}/topic/delete", data=form) as answer:
            told = await answer.json()
    assert told["problem"] == "Nothing was changed, because the messages could not be counted"
    [cause] = told["texts"]
    assert cause.startswith("The brokers refuse the keys")
    assert "retireGroup" not in cause


async def test_pages_without_a_name_server(tmp_path: Path, browser: aiohttp.ClientSession) -> None:
    """They show what the brokers say."""
    async with Brokers(tmp_path, name_servers=1) as group:
        await group.leader()
        [name_server] = group.name_servers
        where = f"127.0.0.1:{name_server.port}"
        async with Admin(where) as admin:
            await until(admin.topics, what="the broker's registration")
            await admin.create_topic("Orders", queues=1)
        async with Dashboard(Settings(where, port=0)) as dashboard:
            topics, link = f"{dashboard.url}/topics", "/topic?name=Orders"
            await page_with(browser, topics, link)
            await name_server.stop()
            assert link in await page_with(browser, topics, "The name server does not answer")


@pytest.mark.thorough
async def test_pages_do_not_call_a_slow_leader_missing(
    where: str, browser: aiohttp.ClientSession, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with Dashboard(Settings(where, port=0)) as dashboard:
        await page_with(browser, dashboard.url, "without a problem")
        monkeypatch.setattr("ledgermq.dashboard.watch.runtime_infos", lambda *_: asyncio.Future())
        start = await page_with(browser, dashboard.url, "does not respond in time: RaftNode00")
        assert "without a problem" not in start
        text = await page_with(browser, f"{dashboard.url}/consumers", "does not respond in time")
        assert not re.search("no broker leads|No leader", start + text)
        with pytest.raises(AdminError, match="does not respond in time"):
            await group_settings(dashboard._reading, "any")


async def test_a_group_that_is_behind_or_unknown_is_not_green(
    where: str, browser: aiohttp.ClientSession, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def reports(_session) -> tuple[dict[str, GroupReport], bool]:
        return {s: GroupReport(state=s) for s in ("keeping_up", "falling_behind", "unknown")}, True

    monkeypatch.setattr("ledgermq.dashboard.pages.cluster.leader_reports", reports)
    async with Dashboard(Settings(where, port=0)) as dashboard:
        assert "1 / 3" in await page_with(browser, dashboard.url, "without a problem")


async def test_pages_show_some_of_many_groups_and_topics(
    tmp_path: Path, browser: aiohttp.ClientSession, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ledgermq.dashboard.routes.ROWS", 2)
    monkeypatch.setattr("ledgermq.dashboard.pages.messages._SUGGESTED", 2)
    async with Brokers(tmp_path, name_servers=1) as group:
        where = await group.name_server()
        for name in "abc":
            await group.create_topic(f"Orders-{name}")
            ext = {"consumerGroup": f"g-{name}", "topic": "Orders-a", "queueId": "0"}
            command = request(RequestCode.UPDATE_CONSUMER_OFFSET, ext | {"commitOffset": "0"})
            assert (await group.ask(await group.leader(), command)).code == 0
        async with Dashboard(Settings(where, port=0)) as dashboard:
            page = dashboard.url + "/topic?name=Orders-a"
            for link, count in (("/consumer?group=g-", 2), ("/topic?name=Orders-a&page=2", 1)):
                await page_with(browser, page, link, count=count)
            await page_with(browser, f"{page}&page=2", "/consumer?group=g-c", count=1)
            for typed, count in (("orders-", 2), ("ORDERS-C", 1), ("none", 0)):
                found = f"{dashboard.url}/messages?topic={typed}"
                await page_with(browser, found, '<option value="Orders-', count=count)


async def test_the_page_of_a_large_group_shows_some_members(
    where: str, browser: aiohttp.ClientSession, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ledgermq.dashboard.pages.consumer._MOST", 1)
    async with (
        Dashboard(Settings(where, port=0)) as dashboard,
        Admin(where) as admin,
        PullConsumer("many", "Orders", where),
        PullConsumer("many", "Orders", where),
    ):

        async def both() -> list[str] | None:
            ids = [member.client_id for member in await admin.members("many")]
            return ids if len(ids) == 2 else None

        first, second = await until(both, what="two members")
        page = f"{dashboard.url}/consumer?group=many"
        for query, text, shown in (
            ("", "1 to 1 of 2", {first}),
            (f"&q={quote(second)}", "Search topics", {second}),
            ("&q=nobody", "Nothing contains “nobody”", set()),
        ):
            found = await page_with(browser, page + query, text)
            members = found.rpartition("<h2>Members</h2>")[2]
            assert {name for name in (first, second) if f"<code>{name}</code>" in members} == shown


def test_pages_ask_only_brokers_that_answer() -> None:
    roles = {"a": "leader", "b": "down", "c": "candidate", "d": "follower"}
    brokers = {address: SimpleNamespace(role=role) for address, role in roles.items()}
    group = BrokerData(broker_addrs=dict(enumerate(roles)))
    watch = SimpleNamespace(info=ClusterInfo(broker_addr_table={"g": group}), brokers=brokers)
    session = ReadingSession(["127.0.0.1:1"], cast("Watch", watch))
    asked = asyncio.run(session.cluster_info()).broker_addr_table["g"].broker_addrs
    assert asked == {0: "a", 3: "d"}
    assert len(group.broker_addrs) == 4


async def test_open_pages_get_their_changes(where: str, browser: aiohttp.ClientSession) -> None:
    async with (
        Dashboard(Settings(where, port=0)) as dashboard,
        browser.get(f"{dashboard.url}/topics", headers={"Accept": "text/event-stream"}) as stream,
        Admin(where) as admin,
    ):
        await admin.create_topic("Payments")
        async for line in stream.content:
            if b"Payments" in line:
                break


async def test_a_cluster_that_does_not_answer(browser: aiohttp.ClientSession) -> None:
    [port] = free_ports(1)
    async with Dashboard(Settings(f"127.0.0.1:{port}", port=0)) as dashboard:
        page = await text_of(browser, dashboard.url)
        assert "no name server can be reached" in page
        assert "Start a cluster with `ledgermq start`" in page


async def test_a_taken_port(where: str) -> None:
    async with Dashboard(Settings(where, port=0)) as first:
        port = int(first.url.rpartition(":")[2])
        with pytest.raises(CallerError, match="Choose another one: --port NUMBER, or --port 0"):
            await Dashboard(Settings(where, port=port)).__aenter__()


async def test_every_address_includes_ipv6(where: str, monkeypatch: pytest.MonkeyPatch) -> None:
    if port_trouble("::1", 0):
        pytest.skip("needs IPv6")
    monkeypatch.setattr(listening, "EVERY_ADDRESS", ("127.0.0.1", "::1"))
    async with Dashboard(Settings(where, port=0)) as dashboard, aiohttp.ClientSession() as browser:
        for url in (dashboard.url, dashboard.url.replace("127.0.0.1", "[::1]")):
            async with browser.get(url) as answer:
                assert answer.status == 200


async def test_other_names_are_refused(where: str, browser: aiohttp.ClientSession) -> None:
    async with Dashboard(Settings(where, port=0)) as dashboard:
        headers = {"Host": "shop.example"}
        async with browser.get(dashboard.url, headers=headers) as answer:
            assert answer.status == 403


async def test_only_forms_of_its_own_pages_change_anything(
    where: str, browser: aiohttp.ClientSession, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO")
    async with Dashboard(Settings(where, port=0)) as dashboard, Admin(where) as admin:
        url = f"{dashboard.url}/topics/create"
        [token, *_] = re.findall(TOKEN, await text_of(browser, f"{dashboard.url}/topics"))
        form = {"name": "Payments", "queues": "2"}
        for method, fields, status in (
            ("GET", {}, 405),
            ("POST", form, 403),
            ("POST", form | {"token": "guessed"}, 403),
            ("POST", form | {"token": token, "name": "no blanks"}, 409),
        ):
            async with browser.request(method, url, data=fields) as answer:
                assert answer.status == status
        assert "Payments" not in await admin.topics()
        async with browser.post(url, data=form | {"token": token}) as answer:
            assert await answer.json() == {
                "text": "The topic Payments is there.",
                "to": "/topic?name=Payments",
            }
        assert (await admin.settings("Payments"))["RaftNode00"].queues == 2
    assert "/topics/create {'name': 'Payments', 'queues': '2'}: The topic" in caplog.text


async def test_a_release_names_the_other_holds_that_end_or_stay(
    where: str, browser: aiohttp.ClientSession
) -> None:
    async with Dashboard(Settings(where, port=0)) as dashboard, Admin(where) as admin:
        await admin.reset("stock", "Orders", "earliest")
        page = await page_with(browser, f"{dashboard.url}/consumers", "No reader yet")
        form = {"group": "stock", "topic": "Orders", "token": re.findall(TOKEN, page)[0]}

        async def shown(way: str) -> str:
            url = f"{dashboard.url}/preview/holder/release"
            async with browser.post(url, data=form | {"way": way}) as answer:
                return (await answer.json())["texts"][-1]

        assert "retention may remove its 1 unread message." in await shown("skip")
        for way in ("leave", "exempt_group", "delete_group"):
            assert "still holds 1 message for its first consumer group" in await shown(way)
        await admin.mark_topic_read("Orders")
        for way in ("skip", "leave"):
            assert await shown(way) == "stock loses at most 1 unfinished message of Orders."
        async with SimpleConsumer("stock", "Orders", where) as worker:
            [message] = await worker.receive(1, timeout=30)
            assert "run mqadmin skipAccumulatedMessage -g stock -t Orders" in await shown("skip")
            await worker.ack(message)


async def test_a_change_that_would_reorder_keys_needs_consent(
    where: str, browser: aiohttp.ClientSession
) -> None:
    async with Dashboard(Settings(where, port=0)) as dashboard, Admin(where) as admin:
        await admin.create_topic("Steps", queues=2)
        async with Producer("shop", where) as producer:
            await producer.send("Steps", "first", key="Ann")
        page = await text_of(browser, f"{dashboard.url}/topic?name=Steps")
        assert 'name="reordering"' in page
        form = {"name": "Steps", "queues": "4", "token": re.findall(TOKEN, page)[0]}
        async with browser.post(f"{dashboard.url}/topic/change", data=form) as answer:
            assert "mqadmin spreadTopic -t Steps" in (await answer.json())["next_step"]
        async with browser.post(f"{dashboard.url}/topics/create", data=form) as answer:
            assert (await answer.json())["problem"] == "The topic Steps exists"
        assert (await admin.settings("Steps"))["RaftNode00"].queues == 2
        await browser.post(f"{dashboard.url}/topic/change", data=form | {"reordering": "allow"})
        assert (await admin.settings("Steps"))["RaftNode00"].queues == 4


async def test_an_omitted_field_keeps_its_setting(
    where: str, browser: aiohttp.ClientSession
) -> None:
    async with Dashboard(Settings(where, port=0)) as dashboard, Admin(where) as admin:
        await admin.create_topic(
            "Kept", queues=12, writable=False, attributes={"message.type": "FIFO"}
        )
        await admin.create_group("kept")
        before = await admin.settings("Kept")
        page = await text_of(browser, f"{dashboard.url}/topics")
        [token, *_] = re.findall(TOKEN, page)
        for path, form in (
            ("topic/change", {"name": "Kept"}),
            ("consumer/change", {"group": "kept", "enabled": "false"}),
            ("consumer/change", {"group": "kept", "retries": "3"}),
        ):
            async with browser.post(
                f"{dashboard.url}/{path}", data=form | {"token": token}
            ) as sent:
                assert sent.status == 200
        assert await admin.settings("Kept") == before
        group = await group_settings(admin._session, "kept")
        assert (group.consume_enable, group.retry_max_times) == (False, 3)


async def test_login(where: str, browser: aiohttp.ClientSession, tmp_path: Path) -> None:
    users = Users(tmp_path / "users.properties")
    users.add("anna", "correct horse", "view")
    async with Dashboard(Settings(where, port=0, users=users)) as dashboard:
        page = await text_of(browser, dashboard.url)
        assert "password" in page
        [token] = re.findall(TOKEN, page)

        async def log_in(**form: str) -> int:
            async with browser.post(f"{dashboard.url}/login", data=form) as answer:
                return answer.status

        assert await log_in(name="anna", password="correct horse") == 403  # no token
        assert await log_in(name="anna", password="wrong", token=token) == 401
        assert await log_in(name="otto", password="correct horse", token=token) == 401
        assert await log_in(name="anna", password="correct horse", token=token) == 200
        page = await text_of(browser, f"{dashboard.url}/topics")
        assert "anna" in page
        assert "New topic" not in page
        [token] = re.findall(TOKEN, page)
        data = {"name": "Payments", "token": token}
        async with browser.post(f"{dashboard.url}/topics/create", data=data) as answer:
            assert answer.status == 403  # she may look only
        users.add("anna", "another horse", "view")
        page = await text_of(browser, dashboard.url)
        assert "password" in page, "the old one opens nothing any more"
        [token] = re.findall(TOKEN, page)
        assert await log_in(name="anna", password="another horse", token=token) == 200
        assert "anna" in await text_of(browser, dashboard.url)
        users.path.unlink()
        assert "password" in await text_of(browser, dashboard.url)


async def test_a_login_leads_only_to_pages_of_the_dashboard(
    browser: aiohttp.ClientSession, tmp_path: Path
) -> None:
    users, [port] = Users(tmp_path / "users.properties"), free_ports(1)
    users.add("anna", "correct horse", "view")
    async with Dashboard(Settings(f"127.0.0.1:{port}", port=0, users=users)) as dashboard:
        [token] = re.findall(TOKEN, await text_of(browser, dashboard.url))
        form = {"name": "anna", "password": "correct horse", "token": token}
        for wanted, page in (("/topic?name=%25DLQ%25a", None), ("//127.0.0.1/topics", "/")):
            login = f"{dashboard.url}/login?next={quote(wanted)}"
            async with browser.post(login, data=form, allow_redirects=False) as answer:
                assert answer.headers["Location"] == (page or wanted)


async def test_a_copy_of_a_transactional_message_is_delivered(
    where: str, browser: aiohttp.ClientSession
) -> None:
    """It waits for no producer, whose `check` might drop it."""
    async with (
        TransactionProducer("till", where, check=lambda _: None) as producer,
        Dashboard(Settings(where, port=0)) as dashboard,
        Admin(where) as admin,
    ):
        async with producer.begin("Orders", "paid"):
            pass
        [token] = re.findall(TOKEN, await text_of(browser, f"{dashboard.url}/topics"))
        place = {"topic": "Orders", "broker": "RaftNode00", "queue": "0", "offset": "1"}
        url = f"{dashboard.url}/message/send"
        async with browser.post(url, data=place | {"token": token}) as answer:
            assert answer.status == 200, await answer.text()
        assert sum((await admin.offsets("Orders")).values()) == 3


async def test_dead_letters_show_topic_key_error_and_attempts(
    where: str, browser: aiohttp.ClientSession
) -> None:
    def fail(_: object) -> None:
        raise ValueError(MARKUP)

    consumer = Consumer("post", "Orders", where, start="latest", max_retries=1, retry_delay=0)
    async with Admin(where) as admin, Producer("shop", where) as producer, consumer:
        running = asyncio.create_task(consumer.run(fail))
        await producer.send("Orders", "parcel", tag="late", key="Ann", keys=["7"])
        await until(lambda: admin.dead_letters("post"))
    await running
    async with Dashboard(Settings(where, port=0)) as dashboard:
        page = await text_of(browser, f"{dashboard.url}/dead-letters?group=post")
    cells = re.findall(r"(?s)<td[^>]*>(.*?)</td>", page)
    cells = [html.unescape(re.sub("<[^>]*>", "", cell).strip()) for cell in cells]
    assert cells[1:] == ["Orders", "late", "Ann 7", "parcel", f"ValueError: {MARKUP}", "2"]
    assert MARKUP not in page
    assert "Not redelivered: 1" in page


@pytest.mark.parametrize("retries", [0, 1])
async def test_a_dead_letter_is_delivered_again_to_a_group_that_pops(
    where: str, browser: aiohttp.ClientSession, retries: int
) -> None:
    async with Admin(where) as admin, Dashboard(Settings(where, port=0)) as dashboard:
        await admin.create_group("jobs", max_retries=retries)
        async with SimpleConsumer("jobs", "Orders", where, start="earliest") as consumer:

            async def is_dead() -> bool:
                for message in await consumer.receive(timeout=0.1):
                    await consumer.change_invisible(message, 0)
                return "%DLQ%jobs" in await admin.topics()

            await until(is_dead)
            page = f"{dashboard.url}/dead-letters"
            token, *_ = re.findall(TOKEN, await text_of(browser, f"{dashboard.url}/topics"))
            form = {"token": token, "group": "jobs"}
            await until(lambda: admin.offsets("%DLQ%jobs"))
            async with browser.post(f"{page}/deliver", data=form) as answer:
                assert answer.status == 200, await answer.text()
            [again] = await until(lambda: consumer.receive(timeout=0.1))
            assert again.body == MARKUP.encode()


@pytest.mark.parametrize("is_connected", [True, False])
async def test_a_dead_letter_is_delivered_again_to_a_grpc_group_in_order(
    tmp_path: Path, browser: aiohttp.ClientSession, is_connected: bool
) -> None:
    async with Endpoint(tmp_path) as endpoint:
        await endpoint.create("T", "FIFO", ordered=True)
        await endpoint.send("T", b"step", kind=2, message_group="g")
        [failed] = await endpoint.receive("T")
        await endpoint.about("ForwardMessageToDeadLetterQueue", "T", failed)
        if not is_connected:
            await endpoint.app._clients.close()
        where = await endpoint.group.name_server()
        async with Admin(where) as admin, Dashboard(Settings(where, port=0)) as dashboard:

            async def is_dead() -> bool:
                return "%DLQ%GT" in await admin.topics()

            await until(is_dead)
            token, *_ = re.findall(TOKEN, await text_of(browser, f"{dashboard.url}/topics"))
            form = {"token": token, "group": "GT"}
            async with browser.post(f"{dashboard.url}/dead-letters/deliver", data=form) as answer:
                assert answer.status == 200, await answer.text()
        leader = await endpoint.group.leader()
        assert leader.requests.metadata.topics["%RETRY%GT_T"].read_queue_nums == 1
        [again] = await endpoint.receive("T")
        assert (again.body, again.system_properties.message_group) == (b"step", "g")
        assert (await endpoint.about("AckMessage", "T", again)).status.code == 20000
        assert await endpoint.receive("T", wait_ms=0) == []


def test_users_file(tmp_path: Path) -> None:
    users = Users(tmp_path / "deep" / "users.properties")
    assert not users.any()
    for name, password in (("a b", "long enough"), ("anna", "short")):
        with pytest.raises(CallerError):
            users.add(name, password, "view")
    users.add("anna", "long enough", "view")
    users.add("anna", "longer than that", "operate")
    assert (users.role("anna"), users.role("otto")) == ("operate", None)
    assert [users.knows("anna", p) for p in ("long enough", "longer than that")] == [False, True]
    assert not users.knows("otto", "")
    assert "longer" not in users.path.read_text()
    assert users.path.stat().st_mode & 0o777 == 0o600


class NotedDrill:
    """A local cluster with a dead node, which no name server lists."""

    def __init__(self) -> None:
        self.dead, self.other = (f"127.0.0.1:{port}" for port in free_ports(2))
        self.done: list[tuple[str, ...]] = []

    async def state(self) -> DrillState:
        nodes = {self.dead: DrillNode("RaftNode00", "n1", "ended")}
        return DrillState(nodes | {self.other: DrillNode("Other", "n0", "ended")})

    async def do(self, what: str, address: str = "", other: str = "") -> None:
        self.done.append((what, address, other))


async def test_only_possible_drills_of_a_local_cluster_are_done(
    where: str, browser: aiohttp.ClientSession
) -> None:
    drill = NotedDrill()
    dead = drill.dead
    async with Dashboard(Settings(where, port=0), drill) as local:
        page = await page_with(browser, f"{local.url}/raft", 'name="what" value="start"')
        assert MARKUP not in page
        assert "Other" not in page
        token = re.findall(TOKEN, page)[0]
        for form, status in (
            ({"what": "start", "address": dead}, 200),
            ({"what": "heal"}, 200),
            ({"what": "heal", "token": "wrong"}, 403),
            ({"what": "kill", "address": dead}, 409),
            ({"what": "kill"}, 409),
            ({"what": "start", "address": where}, 409),
            ({"what": "cut", "address": dead, "other": dead}, 409),
            ({"what": "cut", "address": dead, "other": drill.other}, 409),
            ({"what": "stop_load"}, 409),
        ):
            async with browser.post(f"{local.url}/raft/drill", data={"token": token} | form) as got:
                assert got.status == status, form
    assert drill.done == [("start", dead, ""), ("heal", "", "")]

    async with Dashboard(Settings(where, port=0)) as remote:
        page = await page_with(browser, f"{remote.url}/raft", "The end of each log")
        assert "/raft/drill" not in page

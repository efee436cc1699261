"""In a browser, the dashboard warns before a loss, and shows what it does not know as unknown."""

import re
import signal
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime, timedelta
from pathlib import Path
from zoneinfo import ZoneInfo

import pytest
from playwright.sync_api import Locator, Page, expect

from ledgermq import Reject, Retry, sync
from ledgermq.dashboard.users import Users
from ledgermq.local import Cluster, on_free_ports
from tests.support import wait_until
from tests.support.browser import browser_page, check_layout, open_dialog, press, running_dashboard
from tests.support.users import USER_KEYS

from .raft_page import RaftPage

pytestmark = [pytest.mark.slow, pytest.mark.browser]

ZONE = "Asia/Shanghai"


@contextmanager
def dashboard(cluster: Cluster, folder: Path) -> Iterator[Page]:
    """The server is in UTC, and the browser is eight hours ahead."""
    problems: list[str] = []
    with running_dashboard(cluster, folder, TZ="UTC") as url, browser_page(problems, ZONE) as page:
        page.goto(url)
        expect(page.locator(".zone")).to_contain_text(ZONE)
        yield page
    # Refused actions have the status 409.
    assert [text for text in problems if "409" not in text] == []


@pytest.fixture(scope="module")
def cluster(tmp_path_factory) -> Iterator[Cluster]:
    with Cluster(on_free_ports(tmp_path_factory.mktemp("cluster"))) as running:
        yield running


@pytest.fixture
def page(cluster, tmp_path) -> Iterator[Page]:
    with dashboard(cluster, tmp_path) as opened:
        yield opened


@pytest.fixture
def admin(cluster) -> Iterator[sync.Admin]:
    with sync.Admin(cluster.settings.name_server) as opened:
        yield opened


def visit(page: Page, path: str) -> None:
    page.goto(re.sub(r"(//[^/]+).*", r"\1", page.url) + path)


def send(cluster: Cluster, topic: str, bodies, **options) -> None:
    with sync.Producer("shop", cluster.settings.name_server) as producer:
        for body in bodies:
            producer.send(topic, body, **options)


def backlog(cluster: Cluster, topic: str, group: str, count: int) -> None:
    """Create a topic, and a consumer group that is so many messages behind."""
    with sync.Admin(cluster.settings.name_server) as admin:
        admin.create_topic(topic, queues=4)
        admin.create_group(group)
        admin.reset(group, topic, "latest")
    send(cluster, topic, map(str, range(count)))


def lag(admin: sync.Admin, group: str, topic: str) -> int:
    return sum(queue.lag for queue in admin.lag(group, topic))


def refusal(dialog: Locator) -> Locator:
    dialog.locator(".buttons > :last-child").click()
    return dialog.get_by_role("alert")


def cancel(dialog: Locator) -> None:
    dialog.get_by_role("button", name="Cancel").click()


def test_a_loss_is_counted_before_it_happens(page, cluster, admin, tmp_path):
    backlog(cluster, "Invoices", "billing", 12)
    visit(page, "/consumer?group=billing")
    for button in ("Delete", "Skip backlog"):
        dialog = open_dialog(page, button)
        expect(dialog).to_contain_text("billing loses 12 unfinished messages of Invoices.")
        page.screenshot(path=tmp_path / f"{button}.png")
        cancel(dialog)
    assert lag(admin, "billing", "Invoices") == 12
    press(page, "Skip backlog")
    assert lag(admin, "billing", "Invoices") == 0

    admin.create_topic("Unread", queues=4)
    send(cluster, "Unread", map(str, range(20)))
    visit(page, "/topic?name=Unread")
    dialog = open_dialog(page, "Change", Queues="1")
    dialog.get_by_label("If keys would lose their order").select_option("allow")
    dialog.get_by_role("button", name="Change", exact=True).click()
    expect(open_dialog(page, "Remove closed queues")).to_contain_text("15 messages of Unread")
    visit(page, "/topics")
    expect(refusal(open_dialog(page, "New topic", Topic="Invoices", Queues="1"))).to_contain_text(
        "The topic Invoices exists"
    )
    assert admin.settings("Invoices")["RaftNode00"].queues == 4


def test_a_reset_takes_the_zone_of_the_browser(page, cluster, admin):
    backlog(cluster, "Parcels", "post", 9)
    visit(page, "/consumer?group=post")
    hour_ago = f"{datetime.now(ZoneInfo(ZONE)) - timedelta(hours=1):%Y-%m-%dT%H:%M}"
    dialog = open_dialog(page, "Reset offset", Continue="2999-01-01T00:00")
    expect(refusal(dialog)).to_contain_text("This is no time in the past")
    cancel(dialog)
    press(page, "Reset offset", Continue=hour_ago)
    assert lag(admin, "post", "Parcels") == 9
    admin.reset("post", "Parcels", "latest")
    dialog = open_dialog(page, "Reset offset", Continue=hour_ago)
    expect(dialog).to_contain_text("post gets 9 messages of Parcels again.")


def test_only_changed_settings_are_sent(page, admin):
    admin.create_topic("Closed", queues=2)
    visit(page, "/topic?name=Closed")
    dialog = open_dialog(page, "Change")
    dialog.get_by_label("Permission").select_option("0")
    cancel(dialog)
    dialog = open_dialog(page, "Change", Queues="3")
    admin.create_topic("Closed", writable=False)
    dialog.get_by_role("button", name="Change", exact=True).click()
    expect(dialog).to_have_count(0)
    found = admin.settings("Closed")["RaftNode00"]
    assert (found.queues, found.readable, found.writable) == (3, True, False)
    expect(open_dialog(page, "Change").get_by_label(re.compile("^Queues"))).to_have_value("3")
    visit(page, "/consumer?group=typo")
    expect(page.get_by_text("Not found: the consumer group typo")).to_be_visible()


@pytest.mark.parametrize("body", ["a\rb", "a\r\r<b>b", "\na\r\n\r\nb", "a\u2028data: b"])
def test_a_body_is_shown_as_it_is(page, cluster, admin, body):
    admin.create_topic("Texts", queues=1)
    send(cluster, "Texts", [body])
    visit(page, "/messages?topic=Texts")
    page.locator("td a").first.click()
    expect(page.locator("#live")).to_have_text("Live")
    assert page.locator("pre.text").text_content() == body
    with page.expect_download() as download:
        page.get_by_role("link", name="Download").click()
    assert download.value.path().read_bytes() == body.encode()


def test_a_search_says_that_it_is_cut(page, cluster, admin):
    admin.create_topic("Many", queues=2)
    for key, count, is_cut in (("few", 55, 0), ("many", 70, 1)):
        send(cluster, "Many", ["x"] * count, keys=key)
        visit(page, f"/messages?by=key&topic=Many&q={key}")
        expect(page.locator("tbody tr")).to_have_count(50)
        expect(page.get_by_text("There may be more")).to_have_count(is_cut)
        page.get_by_role("link", name="Next").click()
        expect(page.locator("tbody tr")).to_have_count(min(count, 64) - 50)


def test_each_letter_of_a_burst_is_redelivered_once(page, cluster, admin, tmp_path):
    backlog(cluster, "Burst", "strict", 130)

    def reject(_message):
        raise Reject("wrong")

    with sync.SimpleConsumer("strict", "Burst", cluster.settings.name_server) as consumer:
        worker = threading.Thread(target=consumer.run, args=(reject,))
        worker.start()
        wait_until(lambda: lag(admin, "strict", "Burst") == 0, 60, "the dead letters")
    worker.join()
    visit(page, "/messages?topic=Burst")
    page.locator("td a").first.click()
    expect(page.get_by_role("row", name="strict")).to_contain_text("Dead letter")
    check_layout(page, tmp_path / "message")
    visit(page, "/dead-letters?group=strict")
    for count in (50, 50, 30):
        press(page, f"Redeliver all shown ({count})")
        expect(page.get_by_text("Redelivered", exact=True)).to_have_count(count)
        expect(page.get_by_role("button", name="Redeliver all shown")).to_have_count(0)
        if count == 50:
            page.get_by_role("link", name="Next").click()
    check_layout(page, tmp_path / "letters")
    with sync.SimpleConsumer("strict", "Burst", cluster.settings.name_server) as consumer:
        bodies = []
        while found := consumer.receive(32, timeout=5):
            bodies += [int(message.body) for message in found]
    assert sorted(bodies) == list(range(130))


def test_a_dialog_names_retries_and_the_members_that_ignore_a_limit(page, cluster, admin):
    backlog(cluster, "Mails", "mailer", 6)

    def fail(_message):
        raise Retry(delay=600)

    with sync.Consumer("mailer", "Mails", cluster.settings.name_server) as consumer:
        worker = threading.Thread(target=consumer.run, args=(fail,))
        worker.start()
        visit(page, "/consumer?group=mailer")
        dialog = open_dialog(page, "Change", Retries="1")
        expect(dialog).to_contain_text("they keep their own number of retries: 127.0.0.1@")
        cancel(dialog)
        expect(dialog := open_dialog(page, "Delete")).to_contain_text("1 connected members")
        cancel(dialog)
    worker.join()
    expect(open_dialog(page, "Skip backlog")).to_contain_text("wait for a retry still come")


def test_an_action_after_the_end_of_a_login_leads_to_the_next_one(cluster, admin, tmp_path):
    users = Users(tmp_path / "users.properties")
    users.add("anna", "correct horse", "operate")
    with (
        running_dashboard(cluster, tmp_path, "--users", str(users.path)) as url,
        browser_page([]) as page,
    ):
        page.goto(url)
        page.get_by_label("User").fill("anna")
        page.get_by_label("Password").fill("correct horse")
        page.keyboard.press("Enter")
        page.get_by_role("link", name="Topics").click()
        dialog = open_dialog(page, "New topic", Topic="Late")
        page.context.clear_cookies()
        dialog.get_by_role("button", name="New topic").click()
        expect(page.get_by_label("Password")).to_be_visible()
    assert "Late" not in admin.topics()


def test_a_paused_node_and_a_failed_start_are_shown_as_they_are(cluster, tmp_path):
    leader = cluster.wait_for_leader()
    node = next(node for node in cluster.brokers if node != leader)
    cluster.send_signal([node], signal.SIGSTOP)
    with dashboard(cluster, tmp_path) as page:
        raft = RaftPage(page, cluster)
        visit(page, "/raft")
        expect(raft.node(node.name)).to_contain_text("Paused")
        expect(page.locator("tbody tr")).to_have_count(3)
        expect(raft.events(f"{leader.name} does not respond")).to_have_count(0)
        raft.button("Kill", raft.node(node.name)).dblclick()
        expect(raft.node(node.name)).to_contain_text("Down")
        error = page.locator("#toasts .bad")
        expect(error).to_have_count(0)
        with socket.create_server(("127.0.0.1", node.port)):
            raft.button("Start", raft.node(node.name)).click()
            expect(error).to_contain_text(str(node.port))
        raft.button("Start", raft.node(node.name)).click()
        raft.settle()
        expect(error).to_have_count(0)


def test_nothing_is_changed_while_a_broker_group_is_down(tmp_path):
    settings = on_free_ports(tmp_path / "cluster", "two-groups")
    with Cluster(settings) as cluster, dashboard(cluster, tmp_path) as page:
        backlog(cluster, "Orders", "stock", 16)
        lost = [node for node in cluster.brokers if node.group != cluster.brokers[0].group]
        cluster.kill(lost)
        expect(page.locator(".notice.bad")).to_contain_text(lost[0].group)
        for path, button, fields in (
            ("/consumer?group=stock", "Skip backlog", {}),
            ("/consumer?group=stock", "Change", {"Retries": "1"}),
            ("/topic?name=Orders", "Change", {"Queues": "2"}),
            ("/topics", "New topic", {"Topic": "Half"}),
        ):
            visit(page, path)
            expect(refusal(open_dialog(page, button, **fields))).to_contain_text(
                f"cannot be reached: {lost[0].group}"
            )
        for path in ("", "topics", "topic?name=Orders", "consumer?group=stock", "consumers"):
            visit(page, f"/{path}")
            check_layout(page, tmp_path / f"half-{path.partition('?')[0]}")
        expect(page.get_by_role("row", name="stock")).to_contain_text("≥ 8")
        cluster.start()
        with sync.Admin(settings.name_server) as admin:
            assert lag(admin, "stock", "Orders") == 16
            assert {one.queues for one in admin.settings("Orders").values()} == {4}
            assert "Half" not in admin.topics()


def test_refused_keys_do_not_look_like_a_dead_cluster(tmp_path):
    lines = "".join(f"{key}={value}\n" for key, value in USER_KEYS.items())
    settings = on_free_ports(tmp_path / "cluster", extra_conf=lines)
    with Cluster(settings) as cluster, dashboard(cluster, tmp_path) as page:
        for path in ("", "raft", "topics", "consumers", "dead-letters", "users"):
            visit(page, f"/{path}")
            expect(page.locator(".notice").first).to_contain_text("The brokers refuse the keys")
            expect(page.locator("main")).not_to_contain_text(re.compile("No leader|0 / 3|CODE:"))
            check_layout(page, tmp_path / f"keys-{path}")

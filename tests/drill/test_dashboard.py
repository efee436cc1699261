"""The dashboard in a browser, on a running group of three."""

import re
import threading
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
from playwright.sync_api import Page, expect

from ledgermq import Message, Reject, Rule, sync
from ledgermq.local import Cluster, on_free_ports
from tests.support import wait_until
from tests.support.browser import browser_page, press, running_dashboard

pytestmark = [pytest.mark.slow, pytest.mark.browser]

MENU = (
    "Cluster",
    "Topics",
    "Consumers",
    "Producers",
    "Messages",
    "Dead letters",
    "Raft groups",
    "Users",
)
MARKUP = "<img src=x onerror=alert(1)>"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    settings = on_free_ports(tmp_path_factory.mktemp("cluster"))
    archive = f"tieredStoreFilePath={tmp_path_factory.mktemp('archive', numbered=False)}\n"
    archive += "tieredStoreGroupCommitTimeout=1000\n"
    with Cluster(replace(settings, extra_conf=archive)) as running:
        yield running


@pytest.fixture(scope="module")
def traffic(cluster: Cluster) -> Iterator[None]:
    """A shop that sends, and a consumer group that keeps up."""
    name_server, ended = cluster.settings.name_server, threading.Event()
    with (
        sync.Admin(name_server) as admin,
        sync.Producer("shop", name_server) as producer,
        sync.Consumer("stock", "Orders", name_server, start="earliest") as consumer,
    ):
        admin.create_topic("Orders", queues=4)

        def send() -> None:
            while not ended.wait(0.02):
                producer.send("Orders", MARKUP, tag="new", keys="order-1")

        threads = [threading.Thread(target=job) for job in (send, lambda: list(consumer))]
        for thread in threads:
            thread.start()
        yield
        ended.set()
        threads[0].join()
    threads[1].join()


@pytest.fixture(scope="module")
def url(cluster: Cluster, traffic: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The address that `ledgermq dashboard` prints."""
    with running_dashboard(cluster, tmp_path_factory.mktemp("dashboard")) as found:
        yield found


@pytest.fixture
def problems() -> list[str]:
    """The errors in the browser's console."""
    return []


@pytest.fixture
def page(url: str, problems: list[str]) -> Iterator[Page]:
    """A browser with the dashboard; the test fails if its console has an error."""
    with browser_page(problems) as opened:
        opened.goto(url)
        yield opened
    assert problems == []


@pytest.mark.smoke
def test_every_page_opens(page: Page, tmp_path: Path) -> None:
    for name in MENU:
        page.get_by_role("navigation").get_by_role("link", name=name).click()
        expect(page.get_by_role("heading", level=1)).to_have_text(name)
        expect(page.locator("#live")).to_have_text("Live")
        notices = page.locator(".notice:not(.good)").filter(has_not_text="Accounts are off")
        expect(notices).to_have_count(0)
    page.get_by_role("button", name="中文").click()
    expect(page.get_by_role("heading", level=1)).to_have_text("用户")


def test_details_by_clicks(page: Page) -> None:
    heading = page.get_by_role("heading", level=1)
    page.get_by_role("link", name="n0").click()
    expect(heading).to_have_text("n0")
    expect(page.get_by_text("dLegerSelfId").first).to_be_visible()
    page.get_by_role("link", name="Topics").first.click()
    page.get_by_role("link", name="Orders").click()
    expect(page.get_by_role("link", name="stock")).to_be_visible()
    page.get_by_role("link", name="stock").click()
    expect(heading).to_have_text("stock")
    page.get_by_role("link", name="Messages").click()
    page.get_by_placeholder("Topic").fill("Orders")
    page.get_by_role("cell", name=MARKUP).first.wait_for()
    page.locator("td a").first.click()
    expect(page.locator("pre.text")).to_have_text(MARKUP)


def test_search_that_is_typed_before_the_scripts_arrive(page: Page) -> None:
    held = []
    page.route("**/live.js*", lambda route: held.append(route))  # noqa: PLW0108
    page.get_by_role("link", name="Messages").click()
    page.wait_for_url("**/messages", wait_until="commit")
    page.get_by_placeholder("Topic").fill("Orders")
    wait_until(lambda: page.wait_for_timeout(1) or held, 10, "the request for the script")
    held[0].continue_()
    page.get_by_role("cell", name=MARKUP).first.wait_for()


def test_keyboard(page: Page) -> None:
    expect(page.locator("#live")).to_have_text("Live")
    page.keyboard.press("2")
    expect(page.get_by_role("heading", level=1)).to_have_text("Topics")
    expect(page.locator("#live")).to_have_text("Live")
    page.keyboard.press("/")
    page.keyboard.type("no such topic")
    expect(page.get_by_text("Nothing contains")).to_be_visible()


def test_topics_by_clicks(page: Page, problems: list[str]) -> None:
    toast = page.locator("#toasts p").last
    page.get_by_role("link", name="Topics").click()
    press(page, "New topic", Topic="Payments", Queues="2")
    expect(page.get_by_role("heading", level=1)).to_have_text("Payments")
    press(page, "Change", Queues="1")
    expect(page.get_by_role("heading", name="Queues are closing")).to_be_visible()
    press(page, "Remove closed queues")
    expect(page.get_by_role("heading", name="Queues are closing")).to_have_count(0)
    press(page, "Retention", Hours="12")
    expect(page.get_by_text("12 h", exact=True)).to_be_visible()
    press(page, "Retention", Hours="")
    expect(page.get_by_text("12 h", exact=True)).to_have_count(0)
    press(page, "Send a message", Body=MARKUP, Tag="paid")
    expect(toast).to_contain_text("Sent: ")
    page.get_by_role("link", name="Show messages").click()
    page.locator("td a").first.click()
    press(page, "Send again")
    expect(toast).to_contain_text("Sent: ")
    page.get_by_role("link", name="Payments").click()
    page.get_by_role("button", name="Change", exact=True).first.click()
    dialog = page.locator("dialog[open]")
    dialog.get_by_label("Queues").fill("3")
    dialog.get_by_role("button", name="Change", exact=True).click()
    expect(page.get_by_text("mqadmin spreadTopic -t Payments")).to_be_visible()
    assert "409" in problems.pop()
    dialog.get_by_label("If keys would lose their order").select_option(label="Change anyway")
    dialog.get_by_role("button", name="Change", exact=True).click()
    expect(dialog).to_have_count(0)
    press(page, "Delete")
    expect(page.get_by_role("heading", level=1)).to_have_text("Topics")
    expect(page.get_by_role("link", name="Payments")).to_have_count(0)


def test_archive_that_falls_behind(page: Page, tmp_path_factory: pytest.TempPathFactory) -> None:
    folder = tmp_path_factory.getbasetemp() / "archive"
    notice = page.get_by_text("The archive of ")
    away = folder.rename(folder.with_name("away"))
    try:
        expect(notice).to_contain_text(str(folder))
        page.get_by_role("link", name="Raft groups").click()
        expect(page.get_by_text(re.compile(r"^[0-9.]+ s behind"))).to_be_visible()
    finally:
        away.rename(folder)
    page.get_by_role("link", name="Cluster").first.click()
    expect(page.get_by_role("heading", level=1)).to_have_text("Cluster")
    expect(notice).to_have_count(0)


def test_dead_letters_by_clicks(page: Page, cluster: Cluster) -> None:
    """A group gives up a message, and gets it again."""
    name_server = cluster.settings.name_server
    received: list[Message] = []

    def handle(message: Message) -> None:
        received.append(message)
        if len(received) == 1:
            raise Reject("a torn label")

    with (
        sync.Admin(name_server) as admin,
        sync.Producer("shop", name_server) as producer,
        sync.Consumer("post", "Parcels", name_server, start="earliest") as consumer,
    ):
        admin.create_topic("Parcels", queues=1)
        running = threading.Thread(target=consumer.run, args=(handle,))
        running.start()
        producer.send("Parcels", "parcel 1", tag="late")
        page.get_by_role("link", name="Dead letters").click()
        page.get_by_role("link", name="post").click()
        expect(page.get_by_role("cell", name="parcel 1")).to_be_visible()
        with page.expect_download() as download:
            page.get_by_role("link", name="Export").click()
        assert "parcel 1" in download.value.path().read_text()
        press(page, "Redeliver all")
        wait_until(lambda: len(received) == 2, 60, "the message's second delivery")
        again = received[1]
        assert (again.body, again.topic, again.tag) == (b"parcel 1", "Parcels", "late")
    running.join()
    press(page, "Delete all")
    expect(page.get_by_text("No dead letters")).to_be_visible()


def test_a_stuck_key_is_skipped_by_clicks(page: Page, cluster: Cluster, tmp_path: Path) -> None:
    name_server, handled = cluster.settings.name_server, list[bytes]()

    def handle(message: Message) -> None:
        if message.body == b"wrong":
            raise ValueError(MARKUP)
        handled.append(message.body)

    with sync.Admin(name_server) as admin, sync.Producer("shop", name_server) as producer:
        admin.create_topic("Accounts", queues=1)
        for key in (" 账户 <b>%41 ", "account-8"):
            for body in ("wrong", key):
                producer.send("Accounts", body, key=key)
        options = {"start": "earliest", "ordered": True, "retry_delay": 20}
        with sync.SimpleConsumer("ledger", "Accounts", name_server, **options) as consumer:
            running = threading.Thread(target=consumer.run, args=(handle,))
            running.start()
            page.get_by_role("link", name="Consumers").click()
            page.get_by_role("link", name="ledger", exact=True).first.click()
            rows = page.get_by_role("row").filter(has_text=f"ValueError: {MARKUP}")
            expect(rows).to_have_count(2)
            page.screenshot(path=tmp_path / "stuck-keys.png")
            rows.filter(has_text="账户").get_by_role("button", name="Skip message").click()
            page.screenshot(path=tmp_path / "skip-key.png")
            page.get_by_role("dialog").get_by_role("button", name="Skip message").click()
            expect(rows).to_have_count(1)
            wait_until(lambda: handled, 60, "the key's next message")
        running.join()
        assert handled == [" 账户 <b>%41 ".encode()]
        assert [stuck.key for stuck in admin.stuck_keys("ledger")] == ["account-8"]
        assert [letter.message.body for letter in admin.dead_letters("ledger")] == [b"wrong"]
        admin.delete_topic("%DLQ%ledger")
        admin.delete_group("ledger")


def test_consumer_groups_by_clicks(page: Page) -> None:
    toast = page.locator("#toasts p").last
    page.get_by_role("link", name="Consumers").click()
    page.get_by_role("link", name="stock").first.click()
    for button in ("Skip backlog", "Reset offset"):
        press(page, button)
        expect(toast).to_contain_text("The offset has moved in")
    press(page, "Change", Retries="3")
    expect(toast).to_contain_text("stock is changed")


def test_a_failover_by_clicks(page: Page, cluster: Cluster) -> None:
    page.get_by_role("link", name="Raft groups").click()
    leader = page.locator(".figures dd").first
    before = cluster.wait_for_leader()
    assert before is not None
    expect(leader).to_have_text(before.name)
    row = page.get_by_role("row", name=before.name).first
    row.get_by_role("button", name="Kill").click()
    expect(leader).not_to_have_text(re.compile(f"{before.name}|None"))
    expect(row).to_contain_text("Down")
    row.get_by_role("button", name="Start").click()
    expect(row).to_contain_text("Follower")
    row.get_by_role("button", name="Pause").click()
    expect(row).to_contain_text("Paused")
    row.get_by_role("button", name="Resume").click()
    expect(row).to_contain_text("Follower")


def test_users_and_rules_are_edited(page: Page, cluster: Cluster, tmp_path: Path) -> None:
    def submit(button: str, **fields: str) -> None:
        page.get_by_role("button", name=button).first.click()
        dialog = page.locator("dialog[open]")
        for name, value in fields.items():
            dialog.locator(f"[name={name}]").fill(value)
        dialog.get_by_role("button", name=button).click()

    page.get_by_role("navigation").get_by_role("link", name="Users").click()
    submit("Create user", name=MARKUP, password="typed-password")
    expect(page.get_by_role("heading", level=1)).to_have_text(MARKUP)
    submit("Add rule", resource="Topic:shop*", source_ips="10.0.0.0/8, ::1")
    expect(page.get_by_role("cell", name="10.0.0.0/8, ::1")).to_be_visible()
    submit("Disable")
    expect(page.get_by_text("disabled", exact=True)).to_be_visible()
    page.screenshot(path=tmp_path / "user.png")
    with sync.Admin(cluster.settings.name_server) as admin:
        assert not admin.users()[MARKUP].enabled
        assert admin.rules(MARKUP) == [
            Rule("Topic:shop*", ["Pub", "Sub"], "Allow", ["10.0.0.0/8", "::1"])
        ]
    page.get_by_role("table").get_by_role("button", name="Delete").first.click()
    page.locator("dialog[open]").get_by_role("button", name="Delete").click()
    expect(page.get_by_text("This user has no rules")).to_be_visible()
    submit("Delete")
    expect(page.get_by_text("There are no users")).to_be_visible()
    logs = [path.read_text("utf-8") for path in tmp_path.parent.glob("dashboard*/**/*.log")]
    assert any("/users/create" in text for text in logs)
    assert not any("typed-password" in text for text in logs)

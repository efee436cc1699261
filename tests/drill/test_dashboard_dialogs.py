"""In a browser, a confirmation covers only what its dialog has shown."""

import asyncio
import re
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

import pytest
from playwright.sync_api import Locator, Page, expect

from ledgermq import sync
from ledgermq.base.clock import wall_ms
from ledgermq.client.errors import ClientError
from ledgermq.dashboard.pages import topic_actions
from ledgermq.dashboard.server import Dashboard, Settings
from ledgermq.dashboard.users import Users
from ledgermq.local import Cluster
from tests.support import wait_until
from tests.support.browser import open_dialog, press, running_dashboard

from .dashboard_page import backlog, cancel, dashboard, received, refusal, reject_all, send, visit
from .test_dashboard_truth import admin, cluster  # noqa: F401

# ruff: noqa: F811 (the fixtures)

pytestmark = [pytest.mark.slow, pytest.mark.browser]

GROWN = "the loss has grown"


@pytest.fixture(scope="module")
def page(cluster, tmp_path_factory) -> Iterator[Page]:
    with dashboard(cluster, tmp_path_factory.mktemp("dashboard")) as opened:
        yield opened


def counted(page: Page, button: str, **fields: str) -> Locator:
    """Open a dialog, and wait for its preview."""
    dialog = open_dialog(page, button, **fields)
    expect(dialog.locator(".buttons > :last-child")).to_be_enabled()
    return dialog


def confirm(dialog: Locator) -> None:
    dialog.locator(".buttons > :last-child").click()
    expect(dialog).to_have_count(0)


def test_each_group_is_compared_by_itself(page, cluster, admin):
    backlog(cluster, "Pair", "slow", 100)
    admin.reset("fast", "Pair", "latest")
    visit(page, "/topic?name=Pair")
    dialog = counted(page, "Delete")
    expect(dialog).to_contain_text("slow loses at most 100")
    expect(dialog).not_to_contain_text("fast")
    send(cluster, "Pair", ["x"] * 40)
    expect(refusal(dialog)).to_contain_text(GROWN)
    expect(dialog).to_contain_text("fast loses at most 40 unfinished messages of Pair.")
    assert "Pair" in admin.topics()
    confirm(dialog)
    assert "Pair" not in admin.topics()


def test_each_topic_is_compared_by_itself(page, cluster, admin):
    backlog(cluster, "Large", "both", 100)
    backlog(cluster, "Small", "both", 0)
    visit(page, "/consumer?group=both")
    dialog = counted(page, "Delete")
    send(cluster, "Small", ["x"])
    expect(refusal(dialog)).to_contain_text(GROWN)
    expect(dialog).to_contain_text("both loses at most 1 unfinished message of Small.")
    assert "both" in admin.groups()


def test_all_of_many_groups_are_named(page, cluster, admin):
    admin.create_topic("Crowd", queues=1)
    for number in range(25):
        admin.reset(f"crowd{number}", "Crowd", "latest")
    send(cluster, "Crowd", ["x"])
    visit(page, "/topic?name=Crowd")
    dialog = counted(page, "Delete")
    expect(dialog.get_by_text(re.compile(r"crowd\d+ loses"))).to_have_count(25)
    confirm(dialog)


def test_a_skip_goes_only_to_the_counted_positions(page, cluster):
    backlog(cluster, "Counted", "skipper", 12)
    visit(page, "/consumer?group=skipper")
    dialog = counted(page, "Skip backlog")
    expect(dialog).to_contain_text("skipper loses at most 12")
    send(cluster, "Counted", map(str, range(12, 52)))
    confirm(dialog)
    with sync.SimpleConsumer("skipper", "Counted", cluster.settings.name_server) as worker:
        assert received(worker) == list(range(12, 52))


def test_any_new_dead_letter_is_confirmed_again(page, cluster, admin):
    backlog(cluster, "Letters", "picky", 130)
    reject_all(cluster, "Letters", "picky")
    assert admin.replay_dead_letters("picky") == 130
    with sync.SimpleConsumer("picky", "Letters", cluster.settings.name_server) as worker:
        assert len(received(worker)) == 130
    visit(page, "/dead-letters?group=picky")
    dialog = counted(page, "Delete all")
    expect(dialog).to_contain_text("All these dead letters have been redelivered.")
    for count, total in ((20, 20), (1, 21)):
        send(cluster, "Letters", ["0"] * count)
        reject_all(cluster, "Letters", "picky")
        expect(refusal(dialog)).to_contain_text(GROWN)
        expect(dialog).to_contain_text(f"wait for their redelivery, and are lost: {total}.")
        assert len(admin.dead_letters("picky", max=1000)) == 130 + total
    confirm(dialog)
    assert admin.dead_letters("picky") == []


@pytest.mark.parametrize("button", ["Reset offset", "Skip backlog", "Change", "Delete"])
def test_a_dialog_of_a_deleted_group_changes_nothing(page, cluster, admin, button):
    backlog(cluster, "Left", "gone", 57)
    visit(page, "/consumer?group=gone")
    dialog = counted(page, button)
    admin.delete_group("gone")
    expect(refusal(dialog)).to_contain_text("Not found: the consumer group gone")
    assert "gone" not in admin.groups()
    assert admin.lag("gone") == []


def test_a_dialog_of_a_deleted_topic_changes_nothing(page, cluster, admin):
    for button, fields in (
        ("Skip backlog", {}),
        ("Send a message", {"Body": "x"}),
        ("Change", {"Queues": "6"}),
        ("Retention", {"Hours": "5"}),
        ("Delete", {}),
    ):
        backlog(cluster, "Brief", "stays", 3)
        visit(page, "/topic?name=Brief")
        dialog = counted(page, button, **fields)
        admin.delete_topic("Brief")
        expect(refusal(dialog)).to_contain_text("Not found: the topic Brief")
        assert "Brief" not in admin.topics()


def test_redeliver_all_names_the_letters_that_were_sent_singly(page, cluster):
    backlog(cluster, "Singly", "again", 3)
    reject_all(cluster, "Singly", "again")
    visit(page, "/dead-letters?group=again")
    page.locator("td a").first.click()
    press(page, "Redeliver")
    visit(page, "/dead-letters?group=again")
    dialog = open_dialog(page, "Redeliver all")
    expect(dialog).to_contain_text("includes letters that were redelivered singly")
    confirm(dialog)
    with sync.SimpleConsumer("again", "Singly", cluster.settings.name_server) as worker:
        numbers = received(worker)
    assert (len(numbers), set(numbers)) == (4, {0, 1, 2})


def test_the_removal_of_closed_queues_does_what_its_dialog_says(page, cluster, admin):
    def shrink(topic: str, count: int) -> Locator:
        admin.create_topic(topic, queues=2)
        send(cluster, topic, ["x"] * count)
        visit(page, f"/topic?name={topic}")
        dialog = open_dialog(page, "Change", Queues="1")
        dialog.get_by_label("If keys would lose their order").select_option("allow")
        confirm(dialog)
        return counted(page, "Remove closed queues")

    closing = page.get_by_role("heading", name="Queues are closing")
    dialog = shrink("Hollow", 0)
    expect(dialog).to_contain_text("The closed queues are empty, and are removed.")
    confirm(dialog)
    expect(closing).to_have_count(0)

    dialog = shrink("Narrow", 10)
    expect(dialog).to_contain_text("The closed queues store 5 messages, so they stay.")
    expect(dialog).not_to_contain_text("This hides")
    confirm(dialog)
    expect(closing).to_have_count(1)

    admin.reset("late", "Narrow", "earliest")
    dialog = counted(page, "Remove closed queues")
    dialog.get_by_label("If they still store messages").select_option("hide")
    expect(dialog.locator(".buttons > :last-child")).to_be_enabled()
    expect(dialog).to_contain_text("No queue is removed, because late has not read 5 messages")
    admin.reset("late", "Narrow", "latest")
    expect(refusal(dialog)).to_contain_text(GROWN)
    expect(dialog).to_contain_text("This hides 5 stored messages")
    confirm(dialog)
    expect(closing).to_have_count(0)


@contextmanager
def dashboard_in_a_thread(cluster: Cluster) -> Iterator[str]:
    loop = asyncio.new_event_loop()
    server = Dashboard(Settings(cluster.settings.name_server, port=0))
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    try:
        yield asyncio.run_coroutine_threadsafe(server.__aenter__(), loop).result(30).url
    finally:
        asyncio.run_coroutine_threadsafe(server.__aexit__(), loop).result(30)
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()


def test_a_retention_counts_messages_without_a_reader(page, cluster, admin, monkeypatch):
    monkeypatch.setattr(topic_actions, "wall_ms", lambda: wall_ms() + 90 * 60_000)
    admin.create_topic("Aged", queues=2)
    send(cluster, "Aged", ["x"] * 30)
    with dashboard_in_a_thread(cluster) as url, page.context.browser.new_page() as tab:
        tab.goto(f"{url}/topic?name=Aged")
        dialog = counted(tab, "Retention", Hours="0")
        expect(refusal(dialog)).to_contain_text("A retention of 0 hours is not possible")
        assert "reserve.time" not in admin.settings("Aged")["RaftNode00"].attributes
        cancel(dialog)
        dialog = counted(tab, "Retention", Hours="1")
        expect(dialog).to_contain_text("This removes 30 stored messages of Aged, read or not.")
        confirm(dialog)
    assert admin.settings("Aged")["RaftNode00"].attributes["reserve.time"] == "1"


@contextmanager
def busy(cluster: Cluster, topic: str, *groups: str) -> Iterator[tuple[list[int], list[int]]]:
    """Keep a topic and its groups busy; yield the numbers that are sent, and the first one's."""
    name_server, ended, sent = cluster.settings.name_server, threading.Event(), list[int]()
    got = {group: list[int]() for group in groups}

    def keep_sending():
        with sync.Producer("shop", name_server) as producer, suppress(ClientError):
            while not ended.wait(0.002):
                producer.send(topic, str(len(sent)))
                sent.append(len(sent))

    threads = [threading.Thread(target=keep_sending)]
    with ExitStack() as stack:
        for group, kind in zip(groups, (sync.Consumer, sync.SimpleConsumer) * 2, strict=False):
            backlog(cluster, topic, group, 0)
            worker = stack.enter_context(kind(group, topic, name_server))
            handler = lambda message, group=group: got[group].append(int(message.body))  # noqa: E731
            threads.append(threading.Thread(target=worker.run, args=(handler,)))
        for thread in threads:
            thread.start()
        stack.callback(ended.set)
        wait_until(lambda: all(got.values()), 60, "the first deliveries")
        yield sent, got[groups[0]]
    for thread in threads:
        thread.join()


def test_a_busy_topic_can_be_deleted(page, cluster):
    with busy(cluster, "Busy", "eager", "keen", "quick"):
        visit(page, "/topic?name=Busy")
        dialog = open_dialog(page, "Delete")
        for _ in range(8):
            with page.expect_response(re.compile(r"\d/topic/delete$")) as answer:
                dialog.get_by_role("button", name="Delete").click()
            if answer.value.ok:
                break
        expect(page.get_by_role("heading", level=1)).to_have_text("Topics")


def test_a_busy_group_is_moved_by_one_confirmation(page, cluster):
    with busy(cluster, "Stream", "runner") as (sent, got):
        visit(page, "/consumer?group=runner")
        dialog = counted(page, "Skip backlog")
        first = len(sent) + 1
        wait_until(lambda: len(sent) > first + 200, 60, "further messages")
        confirm(dialog)
        later = set(range(first, len(sent) + 50))
        wait_until(lambda: later <= set(got), 60, "all messages that were not counted")
        confirm(counted(page, "Reset offset", Continue="2020-01-01T00:00"))
        wait_until(lambda: got.count(0) > 1, 60, "the first message again")


def test_reversed_times_can_be_corrected(page, cluster):
    backlog(cluster, "Timed", "dated", 2)
    reject_all(cluster, "Timed", "dated")
    visit(page, "/dead-letters?group=dated")
    page.get_by_label("From").fill("2021-01-01T00:00")
    page.get_by_label("Until").fill("2020-01-01T00:00")
    expect(page.get_by_text("From is after Until")).to_be_visible()
    page.reload()
    expect(page.get_by_text("From is after Until")).to_be_visible()
    page.get_by_label("Until").fill("")
    expect(page.locator("tbody tr")).to_have_count(2)


def test_a_login_from_a_second_tab_and_a_deep_link(page, cluster, admin, tmp_path):
    users = Users(tmp_path / "users.properties")
    users.add("anna", "correct horse", "operate")
    admin.create_topic("Deep", queues=1)
    with (
        running_dashboard(cluster, tmp_path, "--users", str(users.path)) as url,
        page.context.browser.new_context(locale="en-US") as context,
    ):
        tabs = {
            f"{url}/topic?name=Deep": context.new_page(),
            f"{url}/topics?q=e": context.new_page(),
        }
        for address, tab in tabs.items():
            tab.goto(address)
        for address, tab in tabs.items():
            for password in ("wrong", "correct horse"):
                tab.get_by_label("User").fill("anna")
                tab.get_by_label("Password").fill(password)
                with tab.expect_navigation():
                    tab.get_by_role("button", name="Log in").click()
            expect(tab).to_have_url(address)
        press(context.pages[0], "Send a message", Body="from the first tab")
    assert sum(admin.offsets("Deep").values()) == 1

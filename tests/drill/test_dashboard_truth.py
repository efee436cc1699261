"""In a browser, the dashboard warns before a loss, and shows what it does not know as unknown."""

import re
import signal
import socket
import threading
from collections.abc import Iterator
from datetime import datetime, timedelta
from random import Random
from zoneinfo import ZoneInfo

import pytest
from playwright.sync_api import Page, expect

from ledgermq import Retry, sync
from ledgermq.base.clock import wall_ms
from ledgermq.dashboard.users import Users
from ledgermq.local import Cluster, on_free_ports
from tests.support.browser import browser_page, check_layout, open_dialog, press, running_dashboard
from tests.support.users import USER_KEYS

from .dashboard_page import (
    ZONE,
    backlog,
    cancel,
    card_of,
    dashboard,
    lag,
    received,
    refusal,
    reject_all,
    send,
    visit,
)
from .raft_page import RaftPage

pytestmark = [pytest.mark.slow, pytest.mark.browser]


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


def test_a_loss_is_counted_before_it_happens(page, cluster, admin, tmp_path):
    backlog(cluster, "Invoices", "billing", 12)
    visit(page, "/consumer?group=billing")
    for button in ("Delete", "Skip backlog"):
        dialog = open_dialog(page, button)
        expect(dialog).to_contain_text("billing loses at most 12 unfinished messages of Invoices.")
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
    press(page, "Remove closed queues")
    expect(page.locator("#toasts p").last).to_contain_text("Unread keeps the closed queues")
    dialog = open_dialog(page, "Remove closed queues")
    dialog.get_by_label("If they still store messages").select_option("hide")
    expect(dialog).to_contain_text("15 stored messages of Unread")
    dialog.get_by_role("button", name="Remove closed queues", exact=True).click()
    expect(page.get_by_role("heading", name="Queues are closing")).to_have_count(0)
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
    expect(dialog).to_contain_text("post gets at most 9 messages of Parcels again.")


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


def test_a_loss_that_has_grown_is_confirmed_again(page, cluster, admin):
    backlog(cluster, "Late", "idle", 0)
    visit(page, "/topic?name=Late")
    dialog = open_dialog(page, "Delete")
    expect(dialog.locator(".buttons > :last-child")).to_be_enabled()
    expect(dialog).not_to_contain_text("idle loses")
    for total in (40, 80):
        send(cluster, "Late", ["x"] * 40)
        expect(refusal(dialog)).to_contain_text("the loss has grown")
        expect(dialog).to_contain_text(f"idle loses at most {total} unfinished messages")
        assert lag(admin, "idle", "Late") == total
    send(cluster, "Late", ["x"] * 10)
    dialog.get_by_role("button", name="Delete").click()
    expect(dialog).to_have_count(0)
    assert "Late" not in admin.topics()


def test_leases_are_counted_as_what_happens_to_them(page, cluster):
    backlog(cluster, "Jobs", "pool", 6)
    with sync.SimpleConsumer("pool", "Jobs", cluster.settings.name_server) as worker:
        held = []
        while len(held) < 6:
            held += worker.receive(6, timeout=10, invisible=600)
        send(cluster, "Jobs", map(str, range(6, 106)))
        visit(page, "/consumer?group=pool")
        dialog = open_dialog(page, "Skip backlog")
        expect(dialog.get_by_role("listitem")).to_have_text(
            [
                "pool loses 100 unfinished messages of Jobs.",
                "pool still gets the retries of at most 6 messages.",
            ]
        )
        dialog.get_by_role("button", name="Skip backlog").click()
        expect(dialog).to_have_count(0)
        for message in held:
            worker.change_invisible(message, 0)
        assert received(worker) == list(range(6))


def test_a_reset_behind_a_filter_gives_a_bound(page, cluster):
    backlog(cluster, "Tagged", "picky", 0)
    for tag, numbers in (("a", range(10)), ("b", range(10, 20))):
        send(cluster, "Tagged", map(str, numbers), tag=tag)
    with sync.SimpleConsumer("picky", {"Tagged": "a"}, cluster.settings.name_server) as worker:
        assert received(worker) == list(range(10))
        visit(page, "/consumer?group=picky")
        dialog = open_dialog(page, "Reset offset", Continue="2020-01-01T00:00")
        expect(dialog).to_contain_text("picky gets at most 20 messages of Tagged again.")
        dialog.get_by_role("button", name="Reset offset").click()
        expect(dialog).to_have_count(0)
        assert received(worker) == list(range(10))


def test_delayed_messages_and_redelivered_letters_are_named(page, cluster, admin):
    backlog(cluster, "Timers", "clock", 9)
    reject_all(cluster, "Timers", "clock")
    assert admin.replay_dead_letters("clock") == 9
    send(cluster, "Timers", ["x"] * 25, delay=600)
    visit(page, "/topic?name=Timers")
    dialog = open_dialog(page, "Delete")
    expect(dialog).to_contain_text("This drops any delayed or uncommitted messages of Timers")
    expect(dialog).to_contain_text(re.compile("clock loses (at most )?9 unfinished messages"))

    loss = "clock loses 9 unfinished messages of %RETRY%clock_Timers."
    visit(page, "/topic?name=%25RETRY%25clock_Timers")
    expect(open_dialog(page, "Delete")).to_contain_text(loss)
    visit(page, "/consumer?group=clock")
    card_of(page, "%RETRY%clock_Timers").get_by_role("button", name="Skip backlog").first.click()
    expect(dialog.get_by_role("listitem")).to_have_text([loss])
    expect(dialog).not_to_contain_text("still")


def test_redelivered_letters_are_known_after_a_restart(cluster, admin, tmp_path):
    backlog(cluster, "Burst", "strict", 130)
    reject_all(cluster, "Burst", "strict")
    with dashboard(cluster, tmp_path) as page:
        visit(page, "/messages?topic=Burst")
        page.locator("td a").first.click()
        expect(page.get_by_role("row", name="strict")).to_contain_text("Dead letter")
        check_layout(page, tmp_path / "message")
        visit(page, "/dead-letters?group=strict")
        expect(page.get_by_text("Not redelivered: 130")).to_be_visible()
        press(page, "Redeliver all")
        expect(page.locator("#toasts")).to_contain_text("Messages redelivered: 130.")
    with dashboard(cluster, tmp_path) as page:
        visit(page, "/dead-letters")
        cells = page.get_by_role("row", name="strict").get_by_role("cell")
        assert cells.all_inner_texts()[1:3] == ["130", "0"]
        page.get_by_role("link", name="strict").click()
        for count in (50, 50, 30):
            expect(page.get_by_text("Redelivered", exact=True)).to_have_count(count)
            expect(page.get_by_role("button", name="Redeliver all")).to_have_count(0)
            if count == 50:
                page.get_by_role("link", name="Next").click()
        check_layout(page, tmp_path / "letters")
    assert admin.replay_dead_letters("strict") == 0
    with sync.SimpleConsumer("strict", "Burst", cluster.settings.name_server) as worker:
        assert received(worker) == list(range(130))


def test_two_operators_redeliver_each_letter_once(page, cluster, tmp_path):
    backlog(cluster, "Twice", "shared", 50)
    reject_all(cluster, "Twice", "shared")
    with running_dashboard(cluster, tmp_path) as url:
        pages = [page, page.context.browser.new_page(base_url=url)]
        pages[1].goto(url)
        for one in pages:
            visit(one, "/dead-letters?group=shared")
            open_dialog(one, "Redeliver all")
        at_ms = wall_ms() + 1000
        for one in pages:
            one.locator("dialog[open] .buttons > :last-child").evaluate(
                "(button, at) => void setTimeout(() => button.click(), at - Date.now())", at_ms
            )
        assert sorted(one.locator("#toasts p").inner_text() for one in pages) == [
            "Messages redelivered: 50.",
            "Nothing was sent: all dead letters have been redelivered already.",
        ]
    with sync.SimpleConsumer("shared", "Twice", cluster.settings.name_server) as worker:
        assert received(worker) == list(range(50))


def test_the_pages_of_users_say_that_accounts_are_off(page):
    off = "Accounts are off at RaftNode00"
    visit(page, "/users")
    expect(page.locator(".notice")).to_contain_text(off)
    press(page, "Create user", User="anna", Password="typed-password")
    expect(page.locator(".notice")).to_contain_text(off)
    dialog = open_dialog(page, "Disable")
    expect(dialog).to_contain_text(off)
    expect(dialog).not_to_contain_text("reject")
    visit(page, "/users")
    dialog = open_dialog(page, "Create user", User="anna", Password="typed-password")
    expect(refusal(dialog)).to_contain_text("The user anna exists")


def test_a_stopped_group_shows_its_bytes_and_its_ban(page, cluster):
    backlog(cluster, "Scans", "archivist", 0)
    send(cluster, "Scans", [Random(n).randbytes(100 << 10) for n in range(30)])
    visit(page, "/consumer?group=archivist")
    expect(RaftPage(page, cluster).figure("Held on disk")).to_have_text("2.9 MB")
    dialog = open_dialog(page, "Change")
    dialog.get_by_label("State").select_option("false")
    dialog.get_by_role("button", name="Change", exact=True).click()
    expect(page.get_by_text("This consumer group may not consume.")).to_be_visible()


def test_searches_say_why_they_find_nothing(page, cluster, admin):
    for topic in ("Here", "There"):
        admin.create_topic(topic, queues=1)
    with sync.Producer("shop", cluster.settings.name_server) as producer:
        sent = producer.send("Here", "wanted")
        visit(page, "/producers?q=nobody")
        expect(page.get_by_text("Nothing contains")).to_be_visible()
    for text in (sent.msg_id, sent.offset_msg_id):
        visit(page, f"/messages?by=id&topic=Here&q={text.lower()}")
        expect(page.get_by_role("cell", name="wanted")).to_be_visible()
    visit(page, f"/messages?by=id&topic=There&q={sent.offset_msg_id}")
    expect(page.get_by_text("This message is stored in the topic Here")).to_be_visible()
    visit(page, "/messages?topic=Heer")
    expect(page.get_by_text("There is no topic Heer")).to_be_visible()


def test_a_form_names_the_end_of_the_dashboard(cluster, tmp_path):
    with browser_page([]) as page:
        with running_dashboard(cluster, tmp_path) as url:
            page.goto(f"{url}/topics")
            dialog = open_dialog(page, "New topic", Topic="Never")
        expect(refusal(dialog)).to_contain_text("The dashboard does not respond")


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
        expect(dialog := open_dialog(page, "Delete")).to_contain_text("1 connected member,")
        cancel(dialog)
    worker.join()
    for topic in ("Mails", "%RETRY%mailer"):
        card_of(page, topic).get_by_role("button", name="Skip backlog").first.click()
        effects = dialog.get_by_role("listitem")
        expect(effects).to_have_text(["mailer still gets the retries of 6 messages."])
        cancel(dialog)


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
        expect(page.get_by_role("row", name="stock").first).to_contain_text("≥ 8")
        cluster.start()
        with sync.Admin(settings.name_server) as admin:
            assert lag(admin, "stock", "Orders") == 16
            assert {one.queues for one in admin.settings("Orders").values()} == {4}
            assert "Half" not in admin.topics()


def test_a_dashboard_that_starts_during_an_outage_knows_of_it(tmp_path):
    settings = on_free_ports(tmp_path / "cluster", "two-groups")
    with Cluster(settings) as cluster, sync.Admin(settings.name_server) as admin:
        backlog(cluster, "Orders", "stock", 16)
        reject_all(cluster, "Orders", "stock")
        send(cluster, "Orders", map(str, range(40)))
        cluster.kill(cluster.members("RaftNode01"))
        foreign = {"STORE_ROOT": str(tmp_path / "empty"), "NAMESRV_ADDR": settings.name_server}
        for variables, brokers in (({}, "3 / 6"), (foreign, "3 / ≥ 4")):
            with dashboard(cluster, tmp_path, **variables) as page:
                # After a while, a second notice says that stock has no member.
                expect(page.locator(".notice.bad").first).to_contain_text("RaftNode01")
                expect(RaftPage(page, cluster).figure("Brokers")).to_have_text(brokers)
                visit(page, "/consumers")
                expect(page.get_by_role("row", name="stock").first).to_contain_text("≥ 20")
                for path, button, fields in (
                    ("/consumer?group=stock", "Delete", {}),
                    ("/dead-letters?group=stock", "Delete all", {}),
                    ("/topics", "New topic", {"Topic": "Half"}),
                ):
                    visit(page, path)
                    expect(refusal(open_dialog(page, button, **fields))).to_contain_text(
                        "cannot be reached: RaftNode01"
                    )
                visit(page, "/raft")
                expect(page.locator(".card").last.locator(".notice.bad")).to_be_visible()
                page.screenshot(path=tmp_path / f"raft-{len(variables)}.png", full_page=True)
        cluster.start()
        assert lag(admin, "stock", "Orders") == 40
        assert len(admin.dead_letters("stock")) == 16


def test_refused_keys_do_not_look_like_a_dead_cluster(tmp_path):
    lines = "".join(f"{key}={value}\n" for key, value in USER_KEYS.items())
    settings = on_free_ports(tmp_path / "cluster", extra_conf=lines)
    with Cluster(settings) as cluster, dashboard(cluster, tmp_path) as page:
        for path in ("", "raft", "topics", "consumers", "dead-letters", "users"):
            visit(page, f"/{path}")
            expect(page.locator(".notice").first).to_contain_text("The brokers refuse the keys")
            expect(page.locator("main")).not_to_contain_text(re.compile("No leader|0 / 3|CODE:"))
            check_layout(page, tmp_path / f"keys-{path}")

"""The drills by clicks on the dashboard's Raft page, beside its load."""

import re
from collections.abc import Iterator
from itertools import combinations
from pathlib import Path

import pytest
from playwright.sync_api import expect

from ledgermq import sync
from tests.support.browser import check_layout, running_dashboard

from .raft_page import NODES, RaftPage, raft_page

pytestmark = [pytest.mark.slow, pytest.mark.browser]


@pytest.fixture
def raft(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[RaftPage]:
    """The page with its load running; afterwards no message may be lost."""
    with raft_page(tmp_path, is_proxied=getattr(request, "param", True)) as raft:
        raft.button("Start load").click()
        raft.wait_for_sends()
        try:
            yield raft
            raft.settle()
            raft.wait_for_sends()
            raft.button("Stop load").click()
            expect(raft.page.get_by_text("Nothing is lost.")).to_be_visible()
        finally:
            raft.page.screenshot(path=tmp_path / "end.png", full_page=True)
        assert raft.count("Received") == raft.count("Acknowledged") > 0
        assert raft.count("Lost") == 0


@pytest.mark.smoke
def test_kill_partition_heal_and_latency(raft: RaftPage, tmp_path: Path) -> None:
    killed = raft.settle()
    raft.button("Kill", raft.node(killed)).click()
    expect(raft.events(f"{raft.leader(but=killed)} was elected.*without a commit")).to_be_visible()
    expect(raft.figure("Nodes in touch")).to_have_text("2 / 3")
    raft.page.screenshot(path=tmp_path / "killed.png")
    raft.button("Start", raft.node(killed)).click()

    isolated = raft.settle()
    raft.button("Isolate", raft.node(isolated)).click()
    expect(raft.notice).to_contain_text(f"Partition in RaftNode00: {isolated} is cut off from")
    raft.leader(but=isolated)
    log = raft.page.get_by_role("group", name=f"Log of {isolated}")
    expect(log.get_by_title("not committed").first).to_be_visible()
    raft.wait_for_sends()
    raft.page.screenshot(path=tmp_path / "isolated.png")
    raft.button("Heal").click()
    expect(raft.events(rf"{isolated} dropped \d+ entr.* never acknowledged").first).to_be_visible()

    raft.button("Slow", raft.link(isolated, leader := raft.settle())).click()
    expect(raft.link(isolated, leader)).to_contain_text("+400 ms")
    raft.page.screenshot(path=tmp_path / "slowed.png")
    raft.button("Heal").click()
    expect(raft.link(isolated, leader)).not_to_contain_text("+400 ms")


@pytest.mark.parametrize("raft", [False], ids=["the first cut adds proxies"], indirect=True)
def test_no_majority_by_keyboard_in_both_languages(raft: RaftPage, tmp_path: Path) -> None:
    page = raft.page
    raft.settle()
    for ends in combinations(NODES, 2):
        raft.button("Cut", raft.link(*ends)).press("Enter")
        expect(raft.link(*ends).locator("b")).to_have_text("Cut")
    expect(raft.notice).to_contain_text("Without a majority, no leader can be elected.")
    expect(raft.figure("Nodes in touch")).to_have_text("1 / 3")
    expect(raft.events("restarts as planned")).to_have_count(3)
    page.screenshot(path=tmp_path / "all-links-cut.png")
    page.keyboard.press("t")
    page.get_by_role("button", name="中文").click()
    expect(raft.notice).to_contain_text("网络分区")
    page.screenshot(path=tmp_path / "dark-chinese.png")
    page.get_by_role("button", name="English").click()
    raft.button("Heal").press("Enter")
    raft.settle()

    # The button that undoes a fault takes the place and the focus of the one that has caused it.
    raft.button("Kill", raft.node("n1")).focus()
    page.keyboard.press("Tab")
    page.keyboard.press("Enter")
    expect(raft.node("n1")).to_contain_text("Paused")
    expect(raft.button("Resume", raft.node("n1"))).to_be_focused()
    page.keyboard.press("Enter")
    expect(raft.events("n1 is paused")).to_be_visible()
    expect(raft.node("n1")).not_to_contain_text("Paused")


def test_a_foreign_cluster_gets_the_picture_without_buttons(raft: RaftPage, tmp_path: Path) -> None:
    """It has the ports that a cluster in the dashboard's own store would have."""
    settings, own_url = raft.cluster.settings, raft.page.url
    raft.button("Isolate", raft.node(isolated := raft.settle())).click()
    raft.leader(but=isolated)
    with running_dashboard(
        raft.cluster,
        tmp_path,
        STORE_ROOT=str(tmp_path / "empty"),
        NAMESRV_PORT=str(settings.namesrv_port),
        BROKER_PORT=str(settings.broker_port),
    ) as url:
        raft.page.goto(f"{url}/raft")
        expect(raft.notice).to_contain_text(f"Partition in RaftNode00: {isolated} is cut off from")
        expect(raft.figure("Nodes in touch")).to_have_text("2 / 3")
        expect(raft.events("was elected.*without a commit")).to_be_visible()
        expect(raft.page.locator("form[action='/raft/drill']")).to_have_count(0)
        raft.page.screenshot(path=tmp_path / "foreign.png")
        raft.page.goto(own_url)
    raft.button("Heal").click()


@pytest.mark.parametrize(("fault", "repair"), [("Kill", "Start n"), ("Pause", "Heal the group")])
def test_a_lost_majority_shows_its_time_and_its_repair(
    raft: RaftPage, fault: str, repair: str, tmp_path: Path
) -> None:
    leader, page = raft.settle(), raft.page
    place = raft.node("n0").bounding_box()
    for node in (next(node for node in NODES if node != leader), leader):
        raft.button(fault, raft.node(node)).click()
    expect(raft.figure("Without a commit")).to_have_text(re.compile(r"(\d\d|[3-9])(\.\d)? s"))
    expect(page.get_by_text("Sends fail; the load keeps trying.")).to_be_visible()
    assert raft.node("n0").bounding_box() == place
    check_layout(page, tmp_path / "no-majority")
    repairs = raft.notice.get_by_role("button", name=repair)
    for left in reversed(range(repairs.count())):
        repairs.first.click()
        expect(repairs).to_have_count(left)
    raft.settle()
    expect(raft.events(r"\d s without a commit").first).to_be_visible()


def test_the_verdict_counts_a_real_loss(tmp_path: Path) -> None:
    with raft_page(tmp_path, is_proxied=False) as raft:
        raft.button("Start load").click()
        raft.wait_for_sends()
        with sync.Admin(raft.cluster.settings.name_server) as admin:
            topic = "ledgermq-load"
            admin.create_topic(topic, readable=False)
            raft.wait_for_sends()
            raft.wait_for_sends()
            admin.delete_topic(topic)
            admin.create_topic(topic)
        raft.wait_for_sends()
        raft.button("Stop load").click()
        verdict = raft.page.get_by_text(re.compile(r"[1-9][\d,]* acknowledged messages are lost"))
        expect(raft.button("Start load")).to_be_visible(timeout=120_000)
        expect(verdict).to_be_visible()
        assert raft.count("Lost") == raft.count("Acknowledged") - raft.count("Received") > 0

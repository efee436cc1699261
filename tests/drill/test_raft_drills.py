"""In a browser, a drill touches what it names, and the Raft page tells only what has happened."""

import re
import signal
from contextlib import closing
from pathlib import Path

import pytest
from playwright.sync_api import Locator, expect

from ledgermq import sync
from ledgermq.local import Cluster
from ledgermq.local.errors import NotRunningError
from tests.support.browser import check_layout

from .dashboard_page import card_of
from .raft_page import RaftPage, raft_page

pytestmark = [pytest.mark.slow, pytest.mark.browser]

GROUPS = "RaftNode00", "RaftNode01"
# The pixels of a box that a text leaves free.
SPARE_WIDTH = """(box, text) => {
    box.textContent = text;
    const range = document.createRange();
    range.selectNodeContents(box);
    return box.clientWidth - range.getBoundingClientRect().width;
}"""


def node_in(raft: RaftPage, group: str, node: str) -> Locator:
    return card_of(raft.page, group).get_by_role("group", name=node, exact=True)


def events_of(raft: RaftPage, group: str, pattern: str) -> Locator:
    return card_of(raft.page, group).locator(".events li").filter(has_text=re.compile(pattern))


def settle_both(raft: RaftPage) -> None:
    expect(raft.page.locator(".card .notice.good")).to_have_count(2)


def run_load(raft: RaftPage) -> None:
    raft.button("Start load").press("Enter")
    expect(raft.page.locator(".toolbar > p")).to_have_text("The load runs.")
    for _ in range(3):
        raft.wait_for_sends()
    raft.button("Stop load").press("Enter")
    expect(raft.button("Start load")).to_be_focused()


def test_a_verdict_covers_the_groups_that_got_a_load(tmp_path: Path) -> None:
    with raft_page(tmp_path, is_proxied=False) as raft:
        verdict = raft.page.locator(".toolbar > p")
        run_load(raft)
        expect(verdict).to_have_text("Nothing is lost.")
        assert raft.page.get_by_text("waits for its last messages").count() == 0
        raft.command("start", "two-groups")
        settle_both(raft)
        expect(verdict).to_contain_text("No load reached RaftNode01.")
        run_load(raft)
        expect(verdict).to_have_text("Nothing is lost.")
        with sync.Admin(raft.cluster.settings.name_server) as admin:
            offsets = admin.offsets("ledgermq-load")
        assert {queue.broker_name for queue, end in offsets.items() if end} == set(GROUPS)
    assert not [log for log in tmp_path.rglob("*.log") if "ValueError" in log.read_text("utf-8")]


def test_only_planned_restarts_are_called_planned(tmp_path: Path) -> None:
    first, second = GROUPS
    with raft_page(tmp_path, "two-groups", is_proxied=False) as raft:
        settle_both(raft)
        raft.button("Slow", node_in(raft, first, "n0")).click()
        expect(events_of(raft, first, "as planned").first).to_be_visible()
        raft.button("Kill", node_in(raft, second, "n1")).click()
        expect(events_of(raft, second, "n1 is down")).to_have_count(1)
        expect(events_of(raft, first, "only with a delay").first).to_be_visible(timeout=90_000)
        expect(events_of(raft, first, "as planned")).to_have_count(3)
        expect(events_of(raft, first, "is down|does not respond")).to_have_count(0)
        expect(events_of(raft, second, "as planned")).to_have_count(0)


def test_the_restarts_of_a_command_are_planned_too(tmp_path: Path) -> None:
    with raft_page(tmp_path, is_proxied=False) as raft:
        raft.settle()
        raft.button("Pause", raft.node("n1")).click()
        expect(raft.node("n1")).to_contain_text("Paused")
        raft.page.get_by_role("button", name="中文").click()
        raft.node("n0").locator("form:has([value=isolate]) button").click()
        expect(raft.page.locator("#toasts .bad")).to_contain_text("请先启动或恢复 RaftNode00 n1")
        assert "409" in raft.problems.pop()
        raft.page.get_by_role("button", name="English").click()
        raft.button("Resume", raft.node("n1")).click()
        raft.settle()
        raft.command("partition", "n0")
        for peer in ("n1", "n2"):
            expect(raft.events(f"A partition cuts n0 off from .*{peer}")).to_have_count(1)
        expect(raft.events("as planned")).to_have_count(3)
        expect(raft.events("is down")).to_have_count(0)


def test_a_fault_of_one_group_leaves_the_other_alone(tmp_path: Path) -> None:
    first, second = GROUPS
    with raft_page(tmp_path, "two-groups", is_proxied=False) as raft:
        page, cluster = raft.page, raft.cluster
        settle_both(raft)
        pids = [cluster.pid(node) for node in cluster.members(second)]
        raft.button("Pause", node_in(raft, second, "n0")).click()
        expect(node_in(raft, second, "n0")).to_contain_text("Paused")
        raft.command("latency", "n0", "600ms")
        expect(events_of(raft, first, "as planned")).to_have_count(3)
        assert [cluster.pid(node) for node in cluster.members(second)] == pids

        page.get_by_role("button", name="中文").click()
        node_in(raft, second, "n1").locator("form:has([value=isolate]) button").click()
        expect(page.locator("#toasts .bad")).to_contain_text(f"请先启动或恢复 {second} n0。")
        assert "409" in raft.problems.pop()
        page.screenshot(path=tmp_path / "refusal.png")
        page.get_by_role("button", name="English").click()
        raft.button("Heal").click()
        settle_both(raft)

        assert f"{second} has no" not in raft.command("kill", "toxiproxy")
        expect(card_of(page, first).locator(".notice")).to_contain_text("toxiproxy has ended")
        expect(card_of(page, first).locator("dt:text-is('Leader') + dd")).to_have_text("None")
        expect(card_of(page, second).locator(".notice.good")).to_be_visible()
        expect(card_of(page, second).get_by_text("toxiproxy")).to_have_count(0)
        check_layout(page, tmp_path / "no-toxiproxy")
        lines = raft.command("status", exit_code=NotRunningError.exit_code).splitlines()
        assert any(line.startswith(f"{first} has no majority") for line in lines)
        about_second = [line for line in lines if second in line]
        assert sorted(line.split()[1] for line in about_second) == ["follower"] * 2 + ["leader"]
        assert not any("toxiproxy" in line for line in about_second)


def test_a_repair_concerns_its_cause(tmp_path: Path) -> None:
    first, second = GROUPS
    with raft_page(tmp_path, "two-groups") as raft:
        settle_both(raft)
        for group in GROUPS:
            raft.button("Isolate", node_in(raft, group, "n0")).click()
            expect(card_of(raft.page, group).locator(".notice")).to_contain_text("n0 is cut off")
            raft.button("Pause", node_in(raft, group, "n0")).click()
            expect(node_in(raft, group, "n0")).to_contain_text("Paused")
        raft.button("Heal the group", card_of(raft.page, first)).click()
        expect(card_of(raft.page, first).locator(".notice.good")).to_be_visible()
        raft.button("Resume", node_in(raft, second, "n0")).click()
        expect(card_of(raft.page, second).locator(".notice")).to_contain_text("n0 is cut off")
        raft.button("Heal the group", card_of(raft.page, second)).click()
        settle_both(raft)

        for number, cause, repair in (
            (signal.SIGSTOP, "is paused", "Resume toxiproxy"),
            (signal.SIGKILL, "has ended", "Start toxiproxy"),
        ):
            with closing(Cluster(raft.cluster.settings.stored())) as cluster:
                cluster.send_signal([cluster.toxiproxy], number)
            notice = card_of(raft.page, first).locator(".notice")
            sentence = f"toxiproxy {cause}, so the nodes cannot reach each other."
            expect(notice).to_have_text(f"{sentence} {repair}", use_inner_text=True)
            raft.button(repair, notice).click()
            settle_both(raft)


def test_a_phone_keeps_its_buttons_in_place_and_its_roles_legible(tmp_path: Path) -> None:
    with raft_page(tmp_path, is_proxied=False) as raft:
        page, leader = raft.page, raft.settle()
        page.set_viewport_size({"width": 390, "height": 800})
        controls = page.locator(".controls")

        def bottom() -> float:
            return controls.evaluate("one => one.getBoundingClientRect().bottom + scrollY")

        for part in (".badge", "small"):
            assert raft.node(leader).locator(part).bounding_box()["height"] >= 12
        page.screenshot(path=tmp_path / "whole.png", full_page=True)
        for term in ("88", "\N{RIGHT SINGLE QUOTATION MARK}88"):
            assert page.locator(".log .entry").first.evaluate(SPARE_WIDTH, term) >= 0
        place = bottom()
        for node in (next(n for n in ("n0", "n1") if n != leader), leader):
            raft.button("Kill", controls.locator(f"b:text-is('{node}') + div")).click()
        expect(raft.notice).to_contain_text("Without a majority")
        expect(raft.figure("Without a leader")).to_be_visible()
        page.screenshot(path=tmp_path / "no-majority.png", full_page=True)
        assert bottom() == pytest.approx(place, abs=1)

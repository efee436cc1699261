"""In a browser, one table shows who holds the disk, and each row can be released."""

import json
import re
import subprocess
import sys
from collections.abc import Iterator

import pytest
from playwright.sync_api import Locator, Page, expect

from ledgermq import sync
from ledgermq.local import Cluster, on_free_ports
from tests.support.browser import check_layout

from .dashboard_page import backlog, cancel, card_of, dashboard, refusal, reject_all, send, visit

pytestmark = [pytest.mark.slow, pytest.mark.browser]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory) -> Iterator[Cluster]:
    """Two masters, each with a slave; the integration tests have broker groups."""
    with Cluster(on_free_ports(tmp_path_factory.mktemp("cluster"), "2m-2s-async")) as running:
        yield running


@pytest.fixture(scope="module")
def page(cluster, tmp_path_factory) -> Iterator[Page]:
    with dashboard(cluster, tmp_path_factory.mktemp("dashboard")) as opened:
        yield opened


@pytest.fixture(scope="module")
def admin(cluster) -> Iterator[sync.Admin]:
    with sync.Admin(cluster.settings.name_server) as opened:
        yield opened


def rows_of(page: Page, text: str = "") -> Locator:
    return card_of(page, "Who holds the disk").locator("tbody tr").filter(has_text=text)


def release(page: Page, holder: str, topic: str, way: str) -> Locator:
    visit(page, "/consumers")
    rows_of(page, holder).filter(has_text=topic).locator("button.open").click()
    dialog = page.locator("dialog[open]")
    dialog.get_by_label("How").select_option(way)
    expect(dialog.locator(".buttons > :last-child")).to_be_enabled()
    return dialog


def confirm(dialog: Locator) -> None:
    dialog.get_by_role("button", name="Release").click()
    expect(dialog).to_have_count(0)


def test_all_holders_are_listed_by_their_bytes(page, cluster, admin, tmp_path):
    backlog(cluster, "Orders", "stock", 8)
    reject_all(cluster, "Orders", "stock")
    send(cluster, "Orders", [bytes(1000)] * 40)
    admin.create_topic("Clicks", queues=2)
    send(cluster, "Clicks", [bytes(1000)] * 300)
    visit(page, "/consumers")
    expect(rows_of(page)).to_have_count(3)
    cells = [row.locator("td").all_inner_texts() for row in rows_of(page).all()]
    assert [row[:3] for row in cells] == [
        ["No reader yet", "Clicks", "300"],
        ["stock", "Orders", "40"],
        ["Dead letters", "%DLQ%stock", "8"],
    ]
    assert re.fullmatch(r"3\d\d\.\d KB", cells[0][3])
    assert all(re.fullmatch(r"[\d.]+ [MGT]B", row[4]) for row in cells)
    command = [sys.executable, "-m", "ledgermq.admin.mqadmin", "consumerProgress", "--holders"]
    printed = subprocess.check_output([*command, "--json", "-n", cluster.settings.name_server])
    assert [[row["topic"], str(row["messages"])] for row in json.loads(printed)] == [
        row[1:3] for row in cells
    ]
    check_layout(page, tmp_path / "holders")
    for language, other in (("en", "中文"), ("zh", "English")):
        page.locator("td button.open").nth(1).click()
        dialog = page.locator("dialog[open]")
        dialog.locator("select").select_option("exempt_topic")
        expect(dialog.locator(".preview")).to_contain_text("hold.unread=false")
        for width in (390, 1280):
            page.set_viewport_size({"width": width, "height": 800})
            page.screenshot(path=tmp_path / f"release-{language}-{width}.png")
            assert dialog.evaluate("dialog => dialog.scrollWidth <= dialog.clientWidth")
        page.keyboard.press("Escape")
        with page.expect_navigation():
            page.get_by_role("button", name=other).click()


@pytest.mark.parametrize("way", ["skip", "leave", "exempt_group", "delete_group", "exempt_topic"])
def test_each_way_releases_a_group(page, cluster, way):
    topic, group, other = f"T-{way}", f"first-{way}", f"second-{way}"
    backlog(cluster, topic, group, 10)
    backlog(cluster, topic, other, 0)
    dialog = release(page, group, topic, way)
    expect(dialog).to_contain_text(re.compile(rf"10 (unfinished )?messages of {topic}"))
    send(cluster, topic, ["x"] * 3)
    if way == "exempt_topic":
        expect(refusal(dialog)).to_contain_text("the loss has grown")
        expect(dialog).to_contain_text(f"3 messages of {topic} that {other} has not committed")
    confirm(dialog)
    left = {"skip": [group, other], "exempt_topic": []}.get(way, [other])
    held = rows_of(page, topic).filter(has_not_text="No reader yet")
    expect(held.locator("td:first-child")).to_have_text(left)
    expect(held.locator("td:nth-child(3)")).to_have_text(["3"] * len(left))


@pytest.mark.parametrize("way", ["mark_read", "exempt_topic"])
def test_each_way_releases_an_unread_topic(page, cluster, admin, way):
    topic = f"U-{way}"
    admin.create_topic(topic, queues=1)
    send(cluster, topic, ["x"] * 6)
    dialog = release(page, "No reader yet", topic, way)
    expect(dialog).to_contain_text(f"may then remove 6 unread messages of {topic}.")
    send(cluster, topic, ["x"] * 6)
    expect(refusal(dialog)).to_contain_text("the loss has grown")
    confirm(dialog)
    expect(rows_of(page, topic)).to_have_count(0)


@pytest.mark.parametrize("way", ["redeliver", "exempt_topic", "delete_letters"])
def test_each_way_releases_dead_letters(page, cluster, way):
    topic, group = f"D-{way}", f"strict-{way}"
    backlog(cluster, topic, group, 5)
    reject_all(cluster, topic, group)
    dialog = release(page, "Dead letters", f"%DLQ%{group}", way)
    expect(dialog.locator(".preview")).to_contain_text(re.compile(r"\b5\b"))
    if way == "delete_letters":
        send(cluster, topic, ["x"])
        reject_all(cluster, topic, group)
        expect(refusal(dialog)).to_contain_text("the loss has grown")
    confirm(dialog)
    expect(rows_of(page, f"%DLQ%{group}")).to_have_count(0)


def test_no_way_brings_a_deleted_group_back(page, cluster, admin):
    backlog(cluster, "Past", "former", 4)
    dialog = release(page, "former", "Past", "skip")
    admin.delete_group("former")
    for way in ("skip", "leave", "exempt_group", "delete_group"):
        dialog.get_by_label("How").select_option(way)
        expect(refusal(dialog)).to_contain_text("Not found: the consumer group former")
    cancel(dialog)
    assert "former" not in admin.groups()

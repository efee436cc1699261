"""In a browser, the outages on the Raft page are the pauses of a Python producer."""

import re
import signal
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import combinations, pairwise, product
from pathlib import Path
from random import Random

import pytest
from playwright.sync_api import expect

from ledgermq import sync
from ledgermq.base.clock import wall_ms
from ledgermq.client.errors import ClientError
from tests.support import wait_until
from tests.support.outages import check_outages

from .raft_page import NODES, RaftPage, raft_page

pytestmark = [pytest.mark.slow, pytest.mark.browser]

DAY_MS = 86_400_000


@pytest.fixture
def raft(tmp_path: Path) -> Iterator[RaftPage]:
    with raft_page(tmp_path) as raft:
        raft.settle()
        yield raft


@contextmanager
def compared_with_a_sender(raft: RaftPage, delay_ms: int = 0) -> Iterator[None]:
    """Send during the block; then repair the group, and compare the page with the pauses."""
    acks_ms, ended = list[int](), threading.Event()

    def send() -> None:
        while not ended.wait(0.01):
            with suppress(ClientError):
                producer.send("Orders", "next")
                acks_ms.append(wall_ms())

    def await_sends() -> None:
        count = len(acks_ms)
        wait_until(lambda: len(acks_ms) > count + 100, 60, "acknowledged sends")

    with sync.Producer("shop", raft.cluster.settings.name_server, timeout=40) as producer:
        sender = threading.Thread(target=send)
        sender.start()
        try:
            await_sends()
            yield
            raft.button("Heal").click()
            raft.cluster.start()
            raft.settle()
            await_sends()
        finally:
            ended.set()
            sender.join()
    shown = []
    for text in raft.events("was elected|leads a majority").all_inner_texts():
        hours, minutes, seconds = map(int, text.strip()[:8].split(":"))
        of_day_ms = ((hours * 60 + minutes) * 60 + seconds) * 1000
        at_ms = wall_ms() - (wall_ms() - of_day_ms) % DAY_MS + 500
        length = re.search(r"([\d.]+) s without a commit", text)
        shown.append((at_ms, length and int(float(length[1]) * 1000)))
    pauses_ms = [end - begin for begin, end in pairwise(acks_ms[50:]) if end - begin > 250]
    lengths_ms = [length_ms for at_ms, length_ms in reversed(shown) if at_ms > acks_ms[50]]
    print(f"The sender's pauses: {pauses_ms} ms. The page's outages: {lengths_ms} ms.")
    check_outages(acks_ms[50:], shown, delay_ms)


def do(raft: RaftPage, fault: str, node: str, seconds: float = 0) -> None:
    """Click a button of a node, and let the fault last."""
    raft.button(fault, raft.node(node)).click()
    time.sleep(seconds)


@pytest.mark.parametrize("seed", [pytest.param(1, marks=pytest.mark.smoke), 2, 3, 4, 5, 6])
def test_random_faults(raft: RaftPage, seed: int) -> None:
    rng, leader = Random(seed), raft.leader()
    others = [node for node in NODES if node != leader]
    nodes = [leader, *rng.sample(others, rng.randint(0, 2))]
    rng.shuffle(nodes)
    with compared_with_a_sender(raft):
        for node in nodes:
            do(raft, rng.choice(("Kill", "Pause", "Isolate")), node, rng.choice((1, 3, 4)))


def test_a_resumed_leader_does_not_shorten_the_outage(raft: RaftPage) -> None:
    first = raft.leader()
    with compared_with_a_sender(raft):
        do(raft, "Pause", first, 3)
        do(raft, "Kill", raft.leader(but=first), 6)
    expect(raft.events(r"after [6-9]\.\d s without a commit")).to_have_count(1)


def test_the_return_of_a_majority_in_each_order(raft: RaftPage) -> None:
    """With `-s`, it prints the differences that the manual bounds by 0.5 s."""
    for first_killed, started in product((0, 1), repeat=2):
        leader = raft.settle()
        nodes = leader, next(node for node in NODES if node != leader)
        with compared_with_a_sender(raft):
            do(raft, "Kill", nodes[first_killed])
            do(raft, "Kill", nodes[1 - first_killed], 2)
            do(raft, "Start", nodes[started])
            raft.leader()
    for _ in range(2):
        leader = raft.settle()
        with compared_with_a_sender(raft):
            do(raft, "Pause", leader, 3)
            do(raft, "Kill", raft.leader(but=leader), 2)
            raft.button("Heal").click()
            raft.leader()


def test_no_outage_behind_slow_links_contains_a_commit(raft: RaftPage, tmp_path: Path) -> None:
    leader = raft.leader()
    with compared_with_a_sender(raft, 600):
        # The leader would lose its role by a sudden delay of both links, or to a faster node.
        for ends in sorted(combinations(NODES, 2), key=lambda ends: leader in ends):
            raft.command("latency", *ends, "600ms")
        for _ in range(40):
            assert raft.page.get_by_text(re.compile("^Without a (commit|leader)$")).count() == 0
            raft.page.wait_for_timeout(200)
        raft.page.screenshot(path=tmp_path / "slow-links.png")
    # When the last fast link becomes slow, no majority responds for up to one round trip.
    returns = raft.events("leads a majority").all_inner_texts()
    assert len(returns) <= 1
    assert all(re.search(r"after 1\.[0-4] s without a commit", text) for text in returns), returns


def test_an_outage_ends_only_with_a_commit(raft: RaftPage) -> None:
    leader = raft.leader()
    follower, last = (node for node in NODES if node != leader)
    with compared_with_a_sender(raft):
        for node in (follower, leader, last):
            do(raft, "Pause", node)
        counter = raft.figure("Without a commit")
        expect(counter).to_have_text(re.compile(r"[3-9]\.\d s"))
        do(raft, "Resume", leader)
        for _ in range(20):
            assert float(counter.inner_text().split()[0]) >= 3
            assert raft.events("leads a majority").count() == 0
            raft.page.wait_for_timeout(100)


def test_a_stall_of_the_dashboard_is_no_outage(raft: RaftPage) -> None:
    assert raft.dashboard
    before = raft.events(".").count()
    with compared_with_a_sender(raft):
        raft.dashboard.send_signal(signal.SIGSTOP)
        time.sleep(6)
        raft.dashboard.send_signal(signal.SIGCONT)
    expect(raft.events(".")).to_have_count(before)


def test_without_a_load_the_page_shows_the_election(raft: RaftPage) -> None:
    leader = raft.leader()
    time.sleep(2)  # the group becomes idle
    do(raft, "Pause", leader)
    expect(raft.events(r"was elected.*after [12]\.\d s without a leader")).to_be_visible()
    raft.button("Heal").click()

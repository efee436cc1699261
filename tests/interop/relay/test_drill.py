"""Official clients with default settings notice only the election when they use a relay."""

import signal
import time
from functools import partial

import pytest

from ledgermq.local.faults.signals import slowed
from tests.interop.group_address.conftest import available, check_messages
from tests.interop.traffic import CLIENTS, Traffic

pytestmark = [pytest.mark.interop, pytest.mark.chaos, pytest.mark.timeout(600)]

KILLS, MARGIN_S = 10, 0.5
JAVA_KINDS = ("send", "chosen", "push", "orderly", "lite")


@pytest.fixture
def traffic(relayed, tmp_path):
    with Traffic(relayed[1], tmp_path) as running:
        running.clients = {name: partial(available, make) for name, make in CLIENTS.items()}
        yield running


def check_exactly_once(traffic):
    assert {name: w.errors for name, w in traffic.writers.items() if w.errors} == {}
    check_messages(traffic, *traffic.writers, *traffic.groups)


def test_ten_kills_fail_no_send_repeat_no_message_and_pause_only_for_the_election(relayed, traffic):
    cluster, _ = relayed
    traffic.start(*(f"{java}-{kind}" for java in ("java4", "java5") for kind in JAVA_KINDS))
    traffic.start("java4-push-shared", "java5-push-shared", group="shared")
    traffic.start("go-send", "go-push", "cpp-send", "cpp-push")
    traffic.settle()
    for _ in range(KILLS):
        leader, begun_s = cluster.wait_for_leader(), time.monotonic()
        cluster.send_signal([leader], signal.SIGKILL)
        traffic.until(lambda old=leader: cluster.leader() not in (None, old), "another leader")
        election_s = time.monotonic() - begun_s
        traffic.wait_steady()
        pauses_s = traffic.pauses_s(begun_s)
        print(f"election {election_s:.2f} s, longest pause {max(pauses_s.values()):.2f} s")
        assert max(pauses_s.values()) <= election_s + MARGIN_S, pauses_s
        assert cluster.restart(leader)
        traffic.wait_steady()
    check_exactly_once(traffic)


def test_clients_follow_a_stopped_a_frozen_and_a_slow_leader(relayed, traffic):
    cluster, _ = relayed
    traffic.start("java5-chosen", "java5-push", "go-send", "go-push")
    traffic.settle()
    assert cluster.restart(cluster.wait_for_leader())
    traffic.wait_steady()

    frozen = cluster.wait_for_leader()
    cluster.send_signal([frozen], signal.SIGSTOP)
    try:
        traffic.wait_steady()
    finally:
        cluster.send_signal([frozen], signal.SIGCONT)
    traffic.wait_steady()

    def is_fast(writer):
        """The slow node runs only five times in 2 s."""
        return sum(at_s > time.monotonic() - 2 for at_s, _ in writer.acked) > 20

    with slowed(cluster, slow := cluster.wait_for_leader()):
        traffic.until(lambda: cluster.leader() not in (None, slow), "another leader")
        traffic.until(lambda: all(map(is_fast, traffic.writers.values())), "fast sends")
        traffic.wait_steady()
    check_exactly_once(traffic)

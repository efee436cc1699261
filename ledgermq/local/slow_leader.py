"""Slows a node by signals, as a starved machine would; and the drill `ledgermq slow-leader`."""

import signal
import statistics
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from ledgermq import sync
from ledgermq.client.errors import ClientError

from .cluster import Cluster
from .errors import TrialError
from .layout import Node
from .typed import next_command

# A slowed process gets 5 % of the time. Its pauses are too short for an election timeout.
_PAUSED_S, _RUNNING_S = 0.38, 0.02
# A group limits its transfers, but does not count one whose node stays slow afterwards.
_AFTER_TRANSFER_S = 7
_CALM_S = 2
_TRANSFER_S = 30
_SEND_PAUSE_S = 0.01


@contextmanager
def slowed(cluster: Cluster, node: Node) -> Iterator[None]:
    """Stop and continue a node's present process in turn, while the block runs."""
    pid, over = cluster.pid(node), threading.Event()

    def throttle() -> None:
        while not over.wait(_RUNNING_S) and cluster.pid(node) == pid:
            cluster.send_signal([node], signal.SIGSTOP)
            over.wait(_PAUSED_S)
            cluster.send_signal([node], signal.SIGCONT)

    cluster.send_signal([node], signal.SIGCONT)  # raises here if the process is another user's
    thread = threading.Thread(target=throttle, name=f"slow {node.name}")
    try:
        thread.start()
        yield
    finally:
        over.set()
        thread.join()


def run(cluster: Cluster, group: str, tell: Callable[[str], None]) -> None:
    """Send to a broker group, and slow its leader until another node has taken over.

    The messages go to the topic that has the group's name; an idle group replaces no slow leader.

    Raises:
        TrialError: the group lacks a node or a leader, accepts no message, or keeps its leader.
    """
    if down := [n.name for n in cluster.nodes if n.group == group and not cluster.pid(n)]:
        start = next_command(cluster.settings, "start", cluster.settings.deployment)
        raise TrialError(
            f"{group} lacks {' and '.join(down)}, and replaces a slow leader only while its other"
            f" nodes run. First: {start}"
        )
    node = cluster.require_leader(group)
    try:
        with sync.Producer("slow-leader", cluster.settings.name_server) as producer:
            producer.send(group, b"drill")
            _drill(cluster, node, lambda: tell(_send_for_a_second(producer, group)), tell)
            producer.send(group, b"drill")
    except ClientError as e:
        raise TrialError(f"The drill cannot send to {group}: {e}") from e


def _drill(
    cluster: Cluster, node: Node, send: Callable[[], None], tell: Callable[[str], None]
) -> None:
    for _ in range(_CALM_S):
        send()
    tell(f"Slowing {node.name}, the leader of {node.group}: it runs for 5 % of the time.")
    begun_s = time.monotonic()
    with slowed(cluster, node):
        while (leader := cluster.leader(node.group)) is None or leader is node:
            if time.monotonic() > begun_s + _TRANSFER_S:
                raise TrialError(
                    f"No other node leads after {_TRANSFER_S} s; {node.name} runs at full speed"
                    " again.\nA slow leader stays unless the other nodes are healthy, and with"
                    f" slowLeaderTransferEnable=false. Its logs: {node.logs}"
                )
            send()
        tell(f"{leader.name} leads {node.group} after {time.monotonic() - begun_s:.0f} s.")
        for _ in range(_AFTER_TRANSFER_S):
            send()
    tell(f"{node.name} runs at full speed again.")


def _send_for_a_second(producer: sync.Producer, topic: str) -> str:
    """Send one message after the other; return a line with their number and latency."""
    times_ms: list[float] = []
    failed, error, end_s = 0, "", time.monotonic() + 1
    while not times_ms or time.monotonic() < end_s:
        begun_s = time.monotonic()
        try:
            producer.send(topic, b"drill")
        except ClientError as e:
            failed, error = failed + 1, f" ({e})"
        times_ms.append((time.monotonic() - begun_s) * 1000)
        time.sleep(_SEND_PAUSE_S)
    mean_ms = statistics.fmean(times_ms)
    return f"  {len(times_ms):3} sends, {failed} failed, mean {mean_ms:6.1f} ms{error}"

"""The drill `ledgermq slow-leader`: slows a leader by signals, as a starved machine would."""

import statistics
import time
from collections.abc import Callable

from ledgermq import SendResult
from ledgermq.local.cluster import Cluster
from ledgermq.local.cluster.layout import Node
from ledgermq.local.cluster.obstacles import hindrances, listed, repairs, start_command
from ledgermq.local.cluster.state import look
from ledgermq.local.cluster.typed import next_command
from ledgermq.local.errors import TrialError
from ledgermq.local.faults import targets
from ledgermq.local.faults.signals import slowed
from ledgermq.tooling.load import Load, Shape
from ledgermq.tooling.waiting import wait_for

# A group limits its transfers, but does not count one whose node stays slow afterwards.
_AFTER_TRANSFER_S = 7
_CALM_S = 2
_TRANSFER_S = 30
_SEND_S = 5.0
_SEND_PAUSE_S = 0.01


def run(cluster: Cluster, group: str, tell: Callable[[str], None]) -> None:
    """Send to a broker group, and slow its leader until another node has taken over.

    An idle group replaces no slow leader. The messages go to the topic with the group's name, which
    exists already, so the user needs no right to create one.

    Raises:
        TrialError: the group lacks a node or a leader, accepts no message, or keeps its leader.
    """
    settings, state = cluster.settings, look(cluster, ())
    if state.members(group) and (causes := hindrances(state, group)):
        raise TrialError(
            f"{group} replaces a slow leader only while its other nodes work, but {listed(causes)}."
            f" First: {repairs(settings, state, group)}"
        )
    node = targets.find(cluster, targets.LEADER, group)
    if not any(map(cluster.works, cluster.name_servers)):
        is_paused = any(map(cluster.pid, cluster.name_servers))
        raise TrialError(
            f"{node.name} leads {group}, but the name server is"
            f" {'paused' if is_paused else 'down'}, so the drill cannot send. First:"
            f" {next_command(settings, 'heal') if is_paused else start_command(settings)}"
        )
    sends: list[tuple[bool, float]] = []

    def note(_number: int, result: SendResult | None, seconds: float) -> None:
        sends.append((result is not None, seconds * 1000))

    def tell_a_second() -> None:
        """Print the number of the sends that end in the next second, and their latency."""
        time.sleep(1)
        wait_for(lambda: sends or None, _SEND_S)
        ended = [sends.pop() for _ in range(len(sends))]
        failed = sum(not has_succeeded for has_succeeded, _ in ended)
        mean_ms = statistics.fmean([ms for _, ms in ended] or [0])
        error = f" ({load.problem})" if failed and load.problem else ""
        tell(f"  {len(ended):3} sends, {failed} failed, mean {mean_ms:6.1f} ms{error}")

    shape = Shape(group, queues=1, pause_s=_SEND_PAUSE_S, broker_group=group)
    with Load(settings.name_server, shape, note) as load:
        _require_send(load, group)
        sends.clear()
        _drill(cluster, node, tell_a_second, tell)
        _require_send(load, group)


def _require_send(load: Load, group: str) -> None:
    if not load.await_send(_SEND_S):
        raise TrialError(f"The drill cannot send to {group}: {load.problem or 'no response'}")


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

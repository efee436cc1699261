"""The checks of `mqadmin doctor` for topics in several broker groups, and for their cuts."""

from collections.abc import Callable, Collection, Iterator, Mapping

from ledgermq.admin.cluster.cuts import TopicCuts
from ledgermq.admin.cluster.placement import open_queues
from ledgermq.remoting.bodies.layout import TopicLayout

from .finding import Finding

_SHOWN = 5


def findings(
    topics: Mapping[str, TopicCuts], registered: Collection[str], command: Callable[[str], str]
) -> Iterator[Finding]:
    """Yield the findings; `registered` are the broker names that the name servers have."""
    needed = {topic: found.needed_groups for topic, found in topics.items()}
    absent = {name for names in needed.values() for name in names} - set(registered)
    holds = [hold for found in topics.values() for hold in found.holds if hold.problem]
    for name in sorted(absent):
        waiting = {h.consumer_group for h in holds if h.queue and h.queue.broker_name == name}
        yield Finding(
            f"the broker group {name} is down, and topics need it",
            "Keyed sends to a topic with queues there time out, and ordered consumer groups wait at"
            " the cuts that name it",
            f"topics: {_some([topic for topic, names in needed.items() if name in names])}"
            + (f"; waiting consumer groups: {_some(waiting)}" if waiting else ""),
            f"Start it. If it will never run again: {command(f'retireGroup -b {name} --lost')}",
        )
    for hold in holds:
        if hold.queue and hold.queue.broker_name not in absent:
            yield Finding(
                f"the consumer group {hold.consumer_group} cannot pass a cut of {hold.queue.topic}",
                f"A leader cannot ask {hold.queue.broker_name} for its offsets",
                hold.describe(),
                "Check that the group has a leader, and that the groups reach each other with the"
                " same TLS settings and node account",
            )
    for topic, found in topics.items():
        if unaware := _unaware_groups(found):
            names = ",".join(sorted(n for n, one in found.settings.items() if open_queues(one)))
            yield Finding(
                f"the broker groups of the topic {topic} do not know each other",
                "While one is down, the others accept its keys, which lose their order. The groups"
                " cannot reach each other",
                f"no complete layout at {', '.join(unaware)}",
                "This names the cause: " + command(f"spreadTopic -t {topic} -b {names}"),
            )


def _unaware_groups(found: TopicCuts) -> list[str]:
    """Return the groups whose layout lacks another group that accepts the topic's keys."""
    used = [name for name, settings in found.settings.items() if open_queues(settings)]
    if len(used) == 1 or any(settings.has_priorities for settings in found.settings.values()):
        return []
    known = {name: found.layouts.get(name, TopicLayout()).queues for name in used}
    return [name for name, queues in known.items() if not all(map(queues.get, used))]


def _some(names: Collection[str]) -> str:
    more = f" and {len(names) - _SHOWN} more" if len(names) > _SHOWN else ""
    return ", ".join(sorted(names)[:_SHOWN]) + more

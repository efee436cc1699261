"""Collects the layouts of topics, and the consumer groups that wait at their cuts."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from ledgermq.client.admin.layouts import holds_at
from ledgermq.client.admin.session import Session
from ledgermq.client.admin.topics import system_topics, topic_table
from ledgermq.remoting.bodies.layout import Cut, Hold, TopicLayout
from ledgermq.remoting.bodies.registration import TopicConfig, retired_topic
from ledgermq.remoting.names import DLQ_PREFIX, RETRY_PREFIX

from .placement import open_queues


@dataclass(slots=True)
class TopicCuts:
    """A topic as the leaders that respond know it.

    Attributes:
        settings: by broker name.
        holds: one for each consumer group that waits at a cut.
    """

    settings: dict[str, TopicConfig] = field(default_factory=dict)
    holds: list[Hold] = field(default_factory=list)

    @property
    def layouts(self) -> dict[str, TopicLayout]:
        """By broker name; the groups without a layout are left out."""
        return {name: one.layout for name, one in self.settings.items() if one.layout}

    @property
    def queues(self) -> dict[str, int]:
        """The write queues: by its settings at a group that responds, else by the layouts."""
        found = {n: count for one in self.layouts.values() for n, count in one.queues.items()}
        found |= {name: open_queues(one) for name, one in self.settings.items()}
        return {name: count for name, count in sorted(found.items()) if count}

    @property
    def cuts(self) -> list[Cut]:
        """Oldest first; a group does not know those from before it got the topic."""
        found = {cut.number: cut for layout in self.layouts.values() for cut in layout.cuts}
        return [found[number] for number in sorted(found)]

    @property
    def needed_groups(self) -> set[str]:
        """The broker groups with write queues, or with messages before a cut."""
        before_cuts = {name for cut in self.cuts for name, ends in cut.ends.items() if any(ends)}
        return before_cuts | self.queues.keys()


async def waiting_groups(session: Session, topic: str, names: Iterable[str]) -> list[Hold]:
    """Return a hold for each consumer group that waits at one of these broker groups."""
    holds: dict[str, Hold] = {}
    for name in names:
        holds |= {h.consumer_group: h for h in (await holds_at(session, topic, name)).holds}
    return [holds[group] for group in sorted(holds)]


async def topic_cuts(
    session: Session, leaders: Mapping[str, str], only: str | None = None
) -> dict[str, TopicCuts]:
    """Return all topics, or `only` one, from the leaders by name; retired groups are left out."""
    found: dict[str, TopicCuts] = {}
    for name, address in sorted(leaders.items()):
        table = (await topic_table(session, address)).topic_config_table
        system = await system_topics(session, address)
        for topic, settings in table.items() if retired_topic(name) not in table else ():
            if (
                only in (None, topic)
                and topic not in system
                and not topic.startswith((RETRY_PREFIX, DLQ_PREFIX))
            ):
                found.setdefault(topic, TopicCuts()).settings[name] = settings
    for topic, known in found.items():
        cutting = [name for name, layout in known.layouts.items() if layout.cuts]
        known.holds = await waiting_groups(session, topic, cutting)
    return dict(sorted(found.items()))

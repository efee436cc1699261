"""Expected state of the topics of a simulated master, according to its answers."""

from dataclasses import dataclass, field

QUEUES = 2


class Broken(AssertionError):
    """The master has violated a guarantee."""


@dataclass
class Sent:
    """Messages sent to one queue since its topic was created.

    Attributes:
        bodies: by queue offset.
        places: physical offsets of the acknowledged messages, by queue offset.
        refused: because the disk was full; after a loss of power they may exist nevertheless.
        safe: number of messages that were acknowledged as synced.
        commits: committed consumer offsets, the newest last.
    """

    bodies: list[bytes] = field(default_factory=list)
    places: dict[int, int] = field(default_factory=dict)
    refused: list[bytes] = field(default_factory=list)
    safe: int = 0
    commits: list[int] = field(default_factory=lambda: [0])


@dataclass
class Topic:
    """A topic name and the expected state of the topic.

    Attributes:
        is_there: whether the topic exists; None while its creation is not acknowledged.
        is_going: whether a deletion was requested and not acknowledged.
        made: number of topics that had this name before.
    """

    name: str
    is_there: bool | None = False
    is_going: bool = False
    made: int = 0
    queues: list[Sent] = field(default_factory=lambda: [Sent() for _ in range(QUEUES)])

    def renew(self) -> None:
        """Start with an empty topic of the same name."""
        self.made += 1
        self.queues = [Sent() for _ in range(QUEUES)]

"""Decides which topics a broker registers next at one name server. No I/O."""

from collections.abc import Collection, Iterator
from itertools import islice
from typing import Final, NamedTuple

from ledgermq.remoting.bodies.registration import DataVersion

# Maximum of changed topics in a part, and of those from a pass: a millisecond of work at each end.
PART_TOPICS: Final = 200


class Part(NamedTuple):
    """Some topics; unless they `may_differ`, the name server only adds those that it lacks."""

    names: list[str]
    may_differ: bool


class DueTopics:
    """A name server that takes parts gets a changed topic by itself, and all topics part by part.

    Attributes:
        changed: the topics of `add` that are not registered yet.
        parts_on: the connection on which the name server has offered to take parts, else None.
    """

    def __init__(self) -> None:
        self.parts_on: object = None
        self.changed: dict[str, None] = {}
        self._needs_all = True
        # The rest of the present pass through all topics, its version, and whether that is new.
        self._rest: Iterator[str] | None = None
        self._version: DataVersion | None = None
        self._may_differ = True

    @property
    def is_in_pass(self) -> bool:
        """Whether further parts must follow the last one."""
        return self.parts_on is not None and bool(self._needs_all or self.changed or self._rest)

    @property
    def has_many_changes(self) -> bool:
        """Whether the next registration may lack a topic of `add`."""
        return self.parts_on is not None and len(self.changed) > PART_TOPICS

    def add(self, topic: str) -> None:
        """Note that a topic is new or has changed."""
        self.changed[topic] = None

    def add_all(self) -> None:
        """Start a pass through all topics, after the present one."""
        self._needs_all = True

    def reset(self) -> None:
        """Register the whole table next, because a registration has failed or was not needed."""
        self.take_all(None)
        self.parts_on, self._needs_all = None, True

    def take_all(self, version: DataVersion | None) -> None:
        """Note that the whole table of this version is registered now."""
        self.changed.clear()
        self._needs_all, self._rest, self._version = False, None, version

    def take_part(self, topics: Collection[str], version: DataVersion) -> Part:
        """Return what to register now, of these topics; it may be none of them.

        Each part advances the present pass, so that neither changes nor `add_all` starve its end.
        """
        changed = list(islice(self.changed, PART_TOPICS))
        for name in changed:
            del self.changed[name]
        if self._needs_all and self._rest is None:
            self._may_differ = version != self._version
            self._needs_all, self._rest, self._version = False, iter(list(topics)), version
        names = list(islice(self._rest or (), PART_TOPICS))
        if len(names) < PART_TOPICS:
            self._rest = None
        return Part(changed + names, bool(changed) or self._may_differ or version != self._version)

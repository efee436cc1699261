"""Gives each topic its own folder of queues, also on a file system that ignores case."""

import hashlib
from functools import cached_property
from pathlib import Path

from ledgermq.dledger.disk import Disk
from ledgermq.dledger.store.segments import translated_errors

# No topic has this character.
HASHED = "#"
# Longest name that file systems allow.
_MAX_NAME_BYTES = 255
_PROBE = f"{HASHED}case"


def hashed_name(topic: str) -> str:
    """Return the folder of a topic that cannot have one with its own name."""
    return HASHED + hashlib.sha256(topic.encode()).hexdigest()


class TopicFolders:
    """The names of the topics' folders.

    A folder has its topic's name, as in RocketMQ. It has a hashed name if that is too long, or if
    the file system takes it for another topic's, as macOS does with `Orders` and `orders`. A node
    cannot refuse such a topic: it must apply every committed record. The existing folders are the
    only record of the choice, and none is renamed.
    """

    def __init__(self, parent: Path, disk: Disk) -> None:
        self._parent = parent
        self._disk = disk
        # The folders that exist or are reserved, by their names in lower case.
        self._taken: dict[str, tuple[str, ...]] = {}
        with translated_errors(parent, "listing"):
            for name in disk.names(parent):
                self._take(name)

    def name_of(self, topic: str) -> str:
        """Return the folder that a topic has, or would get now."""
        hashed, alike = hashed_name(topic), self._taken.get(topic.lower())
        if hashed in self._taken or len(topic.encode()) > _MAX_NAME_BYTES:
            return hashed
        return hashed if alike and topic not in alike and self._ignores_case else topic

    def reserve(self, topic: str) -> str:
        """Return the folder of a topic, which keeps it until `release`."""
        self._take(name := self.name_of(topic))
        return name

    def release(self, name: str) -> None:
        """Forget a folder that was removed."""
        for other in self._taken.pop(name.lower(), ()):
            if other != name:
                self._take(other)

    def _take(self, name: str) -> None:
        if name not in (alike := self._taken.get(name.lower(), ())):
            self._taken[name.lower()] = (*alike, name)

    @cached_property
    def _ignores_case(self) -> bool:
        try:
            self._disk.make_folder(self._parent / _PROBE)
            is_found = self._disk.exists(self._parent / _PROBE.upper())
            self._disk.remove_folder(self._parent / _PROBE)
        except OSError:  # as on a full disk; a hashed name works everywhere
            return True
        return is_found

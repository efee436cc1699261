"""The names to which the clients of lite consumer groups subscribe. No I/O.

They are only in the leader's memory; `ledgermq/remoting/bodies/lite.py` describes their copies.
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from itertools import islice
from typing import Any, Final

from ledgermq.remoting.bodies.lite import LOST, SYNCED, Action

# A subscriber is forgotten so long after its last request.
KEPT_MS: Final = 120_000
# The limit of all subscribers and their names.
MAX_ENTRIES: Final = 1_000_000


@dataclass(slots=True, eq=False)
class Subscriber:
    """A client of a consumer group.

    Attributes:
        stamps: of all its names, also the lost ones.
        names: those that it gets.
        version: rises with each change; it is about the time of that change.
        has_news: it has lost a name, and its copy does not say so yet.
        seen_ms: the time of its last request.
        pops: its pops that may be held.
    """

    group: str
    stamps: dict[str, int] = field(default_factory=dict)
    names: set[str] = field(default_factory=set)
    version: int = -1
    has_news: bool = False
    seen_ms: int = 0
    pops: list[Any] = field(default_factory=list)


class Subscribers:
    """The subscribers of all groups.

    Attributes:
        all: by consumer group and client id.
    """

    def __init__(self) -> None:
        self.all: dict[tuple[str, str], Subscriber] = {}
        self._by_name: dict[tuple[str, str], dict[Subscriber, None]] = {}
        self._stamps = 0

    @property
    def room(self) -> int:
        """How many further subscribers and names there may be."""
        return MAX_ENTRIES - len(self.all) - self._stamps

    def of(self, group: str, names: Iterable[str]) -> list[Subscriber]:
        """Return the subscribers that get any of these names."""
        return list({s: None for name in names for s in self._by_name.get((group, name), ())})

    def change(
        self,
        own: Subscriber,
        action: Action,
        names: Mapping[str, int],
        version: int,
        *,
        is_exclusive: bool,
    ) -> list[Subscriber]:
        """Apply a request, after which the subscriber has this version; return those it evicts.

        An exclusive name goes to the latest explicit add. A list of all names takes none from
        another client, and regains no lost one.
        """
        own.version = version
        if action != "add":
            is_listed = action == "remove"
            self._remove(own, [name for name in own.stamps if (name in names) == is_listed])
        if action == "remove":
            return []
        if action == "add":
            others = self.of(own.group, names) if is_exclusive else ()
            own.version = max((version, *(other.version + 1 for other in others)))
            names = dict.fromkeys(names, own.version)
        elif action == "replace":
            names = {name: SYNCED for name in names if name not in own.stamps}
        evicted: dict[Subscriber, None] = {}
        for name, stamp in names.items():
            rivals = self.of(own.group, [name]) if is_exclusive else []
            rivals = [rival for rival in rivals if rival is not own]
            wins = all(stamp > rival.stamps[name] for rival in rivals)
            self._set(own, name, stamp if wins else LOST)
            for rival in rivals if wins else ():
                self._set(rival, name, LOST)
                rival.version, rival.has_news = max(rival.version + 1, own.version), True
                evicted[rival] = None
        return list(evicted)

    def forget(self, group: str, client_id: str) -> None:
        """Remove a subscriber with its names."""
        own = self.all.pop((group, client_id))
        self._remove(own, list(own.stamps))

    def forget_lost(self, own: Subscriber, most: int) -> bool:
        """Remove the oldest lost names while there are over `most` names; return whether any."""
        lost = (name for name, stamp in own.stamps.items() if stamp == LOST)
        names = list(islice(lost, max(len(own.stamps) - most, 0)))
        self._remove(own, names)
        return bool(names)

    def _remove(self, own: Subscriber, names: Collection[str]) -> None:
        for name in names:
            self._set(own, name, LOST)
            del own.stamps[name]
        self._stamps -= len(names)

    def _set(self, own: Subscriber, name: str, stamp: int) -> None:
        self._stamps += name not in own.stamps
        own.stamps[name] = max(stamp, LOST)
        if stamp > LOST:
            own.names.add(name)
            self._by_name.setdefault((own.group, name), {})[own] = None
        elif name in own.names:
            own.names.remove(name)
            del self._by_name[own.group, name][own]
            if not self._by_name[own.group, name]:
                del self._by_name[own.group, name]

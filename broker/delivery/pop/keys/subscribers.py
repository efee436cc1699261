"""The names to which the clients of lite consumer groups subscribe. No I/O.

They are only in the leader's memory; `ledgermq/remoting/bodies/lite.py` describes their copies.
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from itertools import islice
from typing import Any, Final
from weakref import WeakKeyDictionary

from ledgermq.remoting.bodies.lite import CROSSING_MS, Action

from .parked import ParkedRows

# A subscriber is forgotten so long after its last request.
KEPT_MS: Final = 120_000
# The limit of all subscribers and their names.
MAX_ENTRIES: Final = 1_000_000
# Beyond the first number, the oldest claims without a subscriber go; the second is their limit.
KEPT_CLAIMS, MAX_CLAIMS = 100_000, 200_000


@dataclass(slots=True, eq=False)
class Subscriber:
    """A client of a consumer group.

    Attributes:
        listed: all its names; False: it has lost that one.
        names: those that it gets.
        version: rises with each change; it is about the time of that change.
        has_news: it has lost a name, and its copy does not say so yet.
        seen_ms: the time of its last request.
        pops: its pops that may be held.
        changed_ms: when it has added or removed a name, if that was recently.
        unchecked: those of its names that may be among some parked rows; without an entry, all.
            A name is not parked while it has a subscriber, so one lookup is enough.
    """

    group: str
    client_id: str
    listed: dict[str, bool] = field(default_factory=dict)
    names: set[str] = field(default_factory=set)
    version: int = -1
    has_news: bool = False
    seen_ms: int = 0
    pops: list[Any] = field(default_factory=list)
    changed_ms: dict[str, int] = field(default_factory=dict)
    unchecked: WeakKeyDictionary[ParkedRows, dict[str, None]] = field(
        default_factory=WeakKeyDictionary
    )

    def forget_changes(self, now_ms: int) -> None:
        """Forget the changes that no periodic list can have crossed."""
        self.changed_ms = {n: ms for n, ms in self.changed_ms.items() if now_ms - ms < CROSSING_MS}

    def corrected(self, names: Iterable[str], now_ms: int) -> dict[str, bool]:
        """Return a periodic list with the recent changes, which the client may have made since."""
        self.forget_changes(now_ms)
        kept = [name for name in names if name in self.listed or name not in self.changed_ms]
        return dict.fromkeys([*kept, *filter(self.names.__contains__, self.changed_ms)], True)


class Subscribers:
    """The subscribers of all groups.

    Attributes:
        all: by consumer group and client id.
        awaited: the claims from before this leader whose clients have not restored the name yet.
    """

    def __init__(self) -> None:
        self.all: dict[tuple[str, str], Subscriber] = {}
        self.awaited: dict[tuple[str, str], str] = {}
        self._by_name: dict[tuple[str, str], dict[Subscriber, None]] = {}
        self._listed = 0

    @property
    def room(self) -> int:
        """How many further subscribers and names there may be."""
        return MAX_ENTRIES - len(self.all) - self._listed

    def of(self, group: str, names: Iterable[str]) -> list[Subscriber]:
        """Return the subscribers that get any of these names."""
        return list({s: None for name in names for s in self._by_name.get((group, name), ())})

    def change(
        self,
        own: Subscriber,
        action: Action,
        names: Mapping[str, bool],
        version: int,
        claims: Mapping[tuple[str, str], str] | None,
    ) -> list[Subscriber]:
        """Apply a request, after which the subscriber has this version; return those it evicts.

        `claims` is None unless the group is exclusive. Then only the client of a name's claim gets
        it; without a claim, the first client does.
        """
        own.version = version
        if action != "add":
            is_listed = action == "remove"
            self._remove(own, [name for name in own.listed if (name in names) == is_listed])
        if action == "remove":
            return []
        if action == "replace":
            names = {name: True for name in names if name not in own.names}
        evicted: dict[Subscriber, None] = {}
        for name, has in names.items():
            rivals: list[Subscriber] = []
            is_allowed = True
            if claims is not None:
                rivals = [rival for rival in self.of(own.group, [name]) if rival is not own]
                claim = claims.get((own.group, name))
                is_allowed = not rivals if claim is None else claim == own.client_id
            self._set(own, name, has=has and is_allowed)
            for rival in rivals if name in own.names else ():
                self._set(rival, name, has=False)
                rival.version, rival.has_news = max(rival.version + 1, own.version), True
                evicted[rival] = None
        return list(evicted)

    def forget(self, group: str, client_id: str) -> None:
        """Remove a subscriber with its names."""
        own = self.all.pop((group, client_id))
        self._remove(own, list(own.listed))

    def forget_lost(self, own: Subscriber, most: int) -> bool:
        """Remove the oldest lost names while there are over `most` names; return whether any."""
        lost = (name for name, has in own.listed.items() if not has)
        names = list(islice(lost, max(len(own.listed) - most, 0)))
        self._remove(own, names)
        return bool(names)

    def _remove(self, own: Subscriber, names: Collection[str]) -> None:
        for name in names:
            self._set(own, name, has=False)
            del own.listed[name]
        self._listed -= len(names)

    def _set(self, own: Subscriber, name: str, *, has: bool) -> None:
        self._listed += name not in own.listed
        own.listed[name] = has
        if has:
            own.names.add(name)
            self.awaited.pop((own.group, name), None)
            for unchecked in own.unchecked.values() if own.unchecked else ():
                unchecked[name] = None
            self._by_name.setdefault((own.group, name), {})[own] = None
        elif name in own.names:
            own.names.remove(name)
            for unchecked in own.unchecked.values() if own.unchecked else ():
                unchecked.pop(name, None)
            del self._by_name[own.group, name][own]
            if not self._by_name[own.group, name]:
                del self._by_name[own.group, name]

"""Actions, and the need for one of them on a resource. No I/O."""

from typing import Final, NamedTuple

from ledgermq.remoting.names import RETRY_PREFIX

# Resource types, in upstream's spelling.
TOPIC: Final = "Topic"
GROUP: Final = "Group"
CLUSTER: Final = "Cluster"


class Perm:
    """The actions as bits; plain numbers, for their speed."""

    PUB: Final = 1
    SUB: Final = 2
    CREATE: Final = 4
    UPDATE: Final = 8
    DELETE: Final = 16
    GET: Final = 32
    LIST: Final = 64


ACTIONS: Final = {
    "Pub": Perm.PUB,
    "Sub": Perm.SUB,
    "Create": Perm.CREATE,
    "Update": Perm.UPDATE,
    "Delete": Perm.DELETE,
    "Get": Perm.GET,
    "List": Perm.LIST,
    "All": -1,
}


class Need(NamedTuple):
    """A permission that a request needs: any one of the actions in `perm`, on one resource."""

    name: str
    perm: int
    kind: str = TOPIC

    @classmethod
    def topic(cls, name: str, perm: int) -> Need:
        """For a topic. A retry topic counts as its group, whose consumers also send to it."""
        if name.startswith(RETRY_PREFIX):
            perm = perm & ~Perm.PUB | Perm.SUB if perm & Perm.PUB else perm
            return RetryNeed(name.removeprefix(RETRY_PREFIX), perm, GROUP)
        return cls(name, perm)

    @classmethod
    def group(cls, name: str, perm: int = Perm.SUB) -> Need:
        """For a consumer group; by default, to consume as its member."""
        return cls(name, perm, GROUP)

    def __str__(self) -> str:
        actions = [name for name, bit in ACTIONS.items() if bit > 0 and self.perm & bit]
        return f"{' or '.join(actions)} on {self.kind}:{self.name}"

    @property
    def is_group(self) -> bool:
        """Whether the resource is a consumer group."""
        return self.kind == GROUP


class RetryNeed(Need):
    """The need for a retry topic. Its name may also be GROUP_TOPIC, of a group that pops."""

    __slots__ = ()

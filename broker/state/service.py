"""What a node does with requests that only a leader, or a master, may run. No I/O."""

from enum import Enum, auto
from typing import Final


class Service(Enum):
    """The states of a node. In the comments, "it" is the node and "them" the leader's requests."""

    # It has had no role yet, and holds the requests.
    STARTING = auto()
    # It forwards them to the leader, and holds them while there is none.
    FOLLOWING = auto()
    # It was elected, and holds them until the system topics exist.
    PREPARING = auto()
    # It runs them.
    SERVING = auto()
    # It holds new ones for the next leader, and completes those that it has accepted.
    HANDING_OVER = auto()
    # It refuses them because it stops; it still leads, and stores its last consumer offsets.
    CLOSING = auto()
    # It refuses them because it stops; it does not lead.
    LEAVING = auto()
    # It refuses them and appends nothing.
    HALTED = auto()


class Event(Enum):
    """What changes the state."""

    # Another node leads.
    FOLLOWS = auto()
    # It no longer leads, and no other node does yet.
    LOSES = auto()
    # It was elected, and its queues are complete.
    PREPARES = auto()
    # The system topics exist, too; or a master has started.
    SERVES = auto()
    # It is about to hand leadership over.
    HANDS_OVER = auto()
    # A hand-over failed: it still leads.
    KEEPS = auto()
    # It stops, or has failed.
    REFUSES = auto()
    # The log is about to be closed.
    HALTS = auto()


_S, _E = Service, Event
# Events that are not listed for a state leave it as it is.
TRANSITIONS: Final[dict[Service, dict[Event, Service]]] = {
    _S.STARTING: {
        _E.FOLLOWS: _S.FOLLOWING,
        _E.PREPARES: _S.PREPARING,
        _E.SERVES: _S.SERVING,
        _E.REFUSES: _S.LEAVING,
    },
    _S.FOLLOWING: {
        _E.PREPARES: _S.PREPARING,
        _E.SERVES: _S.SERVING,
        _E.REFUSES: _S.LEAVING,
    },
    _S.PREPARING: {
        _E.FOLLOWS: _S.FOLLOWING,
        _E.LOSES: _S.FOLLOWING,
        _E.SERVES: _S.SERVING,
        _E.REFUSES: _S.LEAVING,
    },
    _S.SERVING: {
        _E.FOLLOWS: _S.FOLLOWING,
        _E.LOSES: _S.FOLLOWING,
        _E.HANDS_OVER: _S.HANDING_OVER,
        _E.REFUSES: _S.CLOSING,
    },
    _S.HANDING_OVER: {
        _E.FOLLOWS: _S.FOLLOWING,
        _E.LOSES: _S.FOLLOWING,
        _E.KEEPS: _S.SERVING,
        _E.REFUSES: _S.CLOSING,
    },
    _S.CLOSING: {_E.FOLLOWS: _S.LEAVING, _E.LOSES: _S.LEAVING},
    # The others may elect it while it stops.
    _S.LEAVING: {_E.SERVES: _S.CLOSING},
    _S.HALTED: {},
}
_LEADING: Final = frozenset({_S.SERVING, _S.HANDING_OVER, _S.CLOSING})
_REFUSING: Final = frozenset({_S.CLOSING, _S.LEAVING, _S.HALTED})


class ServiceState:
    """The state of one node.

    Attributes:
        now: the state.
        leads: whether the node appends to the log.
        refuses: whether it refuses requests.
    """

    def __init__(self) -> None:
        self.now = Service.STARTING
        self.leads = self.refuses = False

    def on(self, event: Event) -> bool:
        """Change the state as the table says; returns whether it has changed."""
        after = Service.HALTED if event is Event.HALTS else TRANSITIONS[self.now].get(event)
        if after is None:
            return False
        self.now, self.leads, self.refuses = after, after in _LEADING, after in _REFUSING
        return True

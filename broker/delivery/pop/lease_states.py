"""The states of a lease, and the rule that decides which deliveries have failed. No I/O.

Every popped message has a lease: of the message itself, of its queue, or of its key. An ack ends a
lease. Any other lease expires, and its state at that time decides what the delivery counts as.
docs/adr/0012-leases.md has the reasons.
"""

from enum import Enum, IntEnum, auto
from typing import Final, NamedTuple

from ledgermq.remoting.headers.pop import FREE_EXPIRIES

# Of an error that stays with a lease, and of one that goes to a dead letter at once.
_MAX_ERROR_BYTES: Final = 200
_MAX_FINAL_ERROR_BYTES: Final = 1200


class Report(Enum):
    """What a consumer means when it changes the time of a lease."""

    RENEWAL = auto()
    LAST_RENEWAL = auto()  # the consumer has shut down
    RETURN = auto()  # the consumer has not handled the message
    PARTIAL_RETURN = auto()  # the same, for a message behind the first one of an ordered lease
    FAILURE = auto()


class State(IntEnum):
    """What the leader knows about a lease; pop notes store the numbers."""

    TIMED = 0  # the consumer does not renew it, and lets it expire after a failure
    SENT = 1  # the consumer will report its outcome, but the response may have been lost
    HELD = 2  # a renewal has shown that the consumer has the messages
    RELEASED = 3  # the consumer will not finish all its messages, but may still handle some
    RETURNED = 4  # the consumer has given it back
    FAILED = 5  # the consumer has reported a failure

    @classmethod
    def of_pop(cls, *, is_renewable: bool | None) -> State:
        """Return the state of a new lease."""
        return cls.SENT if is_renewable else cls.TIMED

    @property
    def ends_in_failure(self) -> bool:
        """Whether the expiry uses up a retry in any case."""
        return self in (State.TIMED, State.FAILED)

    @property
    def awaits_report(self) -> bool:
        """Whether the expiry suggests that the consumer has crashed."""
        return self in (State.SENT, State.HELD)

    @property
    def is_settled(self) -> bool:
        """Whether the consumer awaits the redelivery, which no renewal may postpone."""
        return self in (State.RETURNED, State.FAILED)

    def after(self, report: Report) -> State | None:
        """Return the next state; None: the leader refuses the report."""
        match report:
            case Report.FAILURE:
                return State.FAILED
            case Report.RETURN:
                return State.RETURNED
            case Report.PARTIAL_RETURN:
                return State.RETURNED if self.is_settled else State.RELEASED
            case _ if self.is_settled:
                return None
            case Report.RENEWAL if self is not State.RELEASED:
                return State.HELD
            case _:
                return State.RELEASED


class History(NamedTuple):
    """The earlier deliveries of a message.

    Attributes:
        failures: the retries that it has used up; consumers see them as `reconsume_times`.
        expiries: its leases that have expired without a report, since its last other failure.
        error: the last exception that a consumer has reported.
    """

    failures: int = 0
    expiries: int = 0
    error: str = ""

    def after_expiry(
        self, state: State, *, counts_crashes: bool, trusts_returns: bool = False
    ) -> History:
        """Add a lease that has expired in this state.

        `counts_crashes`: the expiries beyond `FREE_EXPIRIES` use up retries.
        `trusts_returns`: a return shows that a handler has survived the message. That is false for
        `run`, which returns suspects before a handler sees them.
        """
        if trusts_returns and state is State.RETURNED:
            return self._replace(expiries=0)
        if state.ends_in_failure:
            return History(self.failures + 1, 0, self.error)
        if not state.awaits_report:
            return self
        is_failure = counts_crashes and self.expiries >= FREE_EXPIRIES
        return History(self.failures + is_failure, self.expiries + 1, self.error)

    @property
    def reason(self) -> str:
        """Why the last delivery has failed; "" if that is unknown."""
        if self.expiries:
            times = "once" if self.expiries == 1 else f"{self.expiries} times in a row"
            return f"its consumer has crashed or lost its lease {times}"
        return self.error


def error_line(text: str | None, *, is_final: bool = False) -> str:
    """Shorten a consumer's error, and drop control characters, two of which separate properties."""
    max_bytes = _MAX_FINAL_ERROR_BYTES if is_final else _MAX_ERROR_BYTES
    line = "".join(filter(str.isprintable, (text or "")[:max_bytes]))
    return line.encode()[:max_bytes].decode(errors="ignore")

"""What a handler can raise to decide about its message."""

from collections.abc import Iterable, Sequence
from copy import copy

from ledgermq.base.errors import PicklableException
from ledgermq.remoting.message import MessageExt

from .arguments import Seconds, to_seconds
from .errors import InvalidArgument, WrongType

# Upstream's delay levels, from level 1 on: how long a broker can keep a message.
DELAY_LEVELS_S = (
    *(1, 5, 10, 30, 60, 120, 180, 240, 300, 360, 420, 480, 540, 600),
    *(1200, 1800, 3600, 7200),
)


class Decision(PicklableException):
    """The base of `Retry`, `Reject` and `Pause`."""

    # The messages that it names, each with its own decision if `combined` has added it. Private,
    # because the subclasses of applications may have an attribute `messages`.
    _named: list[tuple[MessageExt, Decision | None]] | None = None


def _name(decision: Decision, messages: Iterable[MessageExt] | None) -> None:
    if isinstance(messages, Iterable):
        decision._named = [(message, None) for message in messages]
    elif messages is not None:
        raise WrongType(f"messages of type {type(messages).__name__}", "Give a list of messages")


def _checked_delay(name: str, delay: Seconds) -> float:
    delay_s = to_seconds("delay", delay)
    if not 0 <= delay_s <= DELAY_LEVELS_S[-1]:
        raise InvalidArgument(
            f"{name}(delay={delay_s})", f"Give seconds, 0 to {DELAY_LEVELS_S[-1]}"
        )
    return delay_s


class Retry(Decision):
    """Raise or return it in a handler to get the message again, after a delay of your choice.

    Example:
        async def handle(message):
            if not await warehouse_is_open():
                raise Retry(delay=600)

    It counts as one of the consumer's `max_retries`.

    Args:
        delay: seconds, or a `timedelta`, up to 2 hours; None for the consumer's `retry_delay`.
            An unordered `Consumer` rounds more than 30 s up to 1, 2 … 10, 20, 30, 60 or 120 min.
            A batch without `messages` is split after at most 60 s, which uses no retry; the full
            delay applies to each message that fails alone.
        messages: those of a batch that have failed. **All others are acknowledged,** so commit
            their work first. Later messages with the same ordered key come again, and use no retry.
            An empty list, or one with an object that is not in the batch, acknowledges nothing.
    """

    def __init__(
        self, delay: Seconds | None = None, *, messages: Iterable[MessageExt] | None = None
    ) -> None:
        delay = None if delay is None else _checked_delay("Retry", delay)
        _name(self, messages)
        super().__init__("deliver the message again" + ("" if delay is None else f" in {delay} s"))
        self.delay = delay


class Reject(Decision):
    """Raise or return it in a handler to move the message to the group's dead-letter topic at once.

    Example:
        async def handle(message):
            if not message.body.startswith(b"{"):
                raise Reject("the order is no JSON")

    Args:
        reason: for the consumer's log and for `DeadLetter.error`.
        messages: those of a batch that are rejected; see `Retry`.
    """

    def __init__(
        self, reason: str = "no reason given", *, messages: Iterable[MessageExt] | None = None
    ) -> None:
        _name(self, messages)
        super().__init__(reason)
        self.reason = reason


class Pause(Decision):
    """Raise or return it in a handler if a service is down that all messages need.

    Example:
        async def handle(message):
            if not await database_is_up():
                raise Pause(5, "the database is down")

    The worker starts nothing for the delay. It then tries one message, another one if it can, and
    continues unless that call pauses too. No retry is used, and keys keep their order.
    A `SimpleConsumer` returns its messages meanwhile, so that other workers can take them.

    Args:
        delay: seconds, or a `timedelta`, up to 2 hours.
        reason: for the consumer's log and for `mqadmin doctor`.
    """

    def __init__(self, delay: Seconds = 5, reason: str = "") -> None:
        self.delay = _checked_delay("Pause", delay)
        self.reason = reason
        super().__init__(f"pause the worker for {self.delay:g} s" + f": {reason}" * bool(reason))


def combined(decisions: Sequence[Decision]) -> Decision:
    """Return one decision for a batch, which acknowledges no message that any of these fails."""
    if of_all := [each for each in decisions if each._named is None]:
        return next((each for each in of_all if isinstance(each, Pause)), of_all[0])
    result = copy(decisions[0])
    result._named = [(m, own or each) for each in decisions for m, own in each._named or ()]
    return result


def forget_names(error: BaseException) -> None:
    """Apply a decision to its whole batch: its author cannot know that the others are done."""
    if isinstance(error, Decision):
        error._named = None


def named_by(error: BaseException | None, batch: Iterable[MessageExt]) -> dict[int, Decision]:
    """Return the decision for each message that an error names, by the id() of the message.

    Raises:
        InvalidArgument: the names are empty, or not all in the batch.
    """
    if not isinstance(error, Decision) or error._named is None:
        return {}
    named = {id(message): own or error for message, own in error._named}
    if not named or named.keys() - map(id, batch):
        what = "an object that the handler has not received" if named else "no message"
        raise InvalidArgument(
            f"{error!r} names {what}, so nothing is acknowledged",
            "Give messages= the failed messages of this call. If none has failed, return None",
        ) from error
    return named

"""Decides whether and when a failed message is delivered again."""

import logging
from traceback import format_exception_only
from typing import NamedTuple

from ledgermq.base.logger import get_logger
from ledgermq.client.arguments import Seconds, pause_s
from ledgermq.client.decisions import DELAY_LEVELS_S, Reject, Retry
from ledgermq.remoting.message import MessageExt

log = get_logger(__name__)

# Up to this delay a message waits in this process, longer ones at the broker.
MAX_LOCAL_DELAY_S = 30.0
# Doubling ends here; a longer `retry_delay` stays as it is.
_MAX_DOUBLED_S = 30.0
# Limits the power of two; after this many doublings every practical delay is over the maximum.
_MAX_DOUBLINGS = 64
_MAX_ERROR_CHARS = 300


class _Plan(NamedTuple):
    """What to do with a failed message.

    Attributes:
        delay_s: before the next delivery.
        dead: there is none; the message goes to the dead-letter topic.
    """

    delay_s: float
    dead: bool = False


class RetryRules(NamedTuple):
    """The arguments of a consumer that decide about failed messages.

    Attributes:
        max_retries: the maximum number of deliveries after the first one.
        retry_delay_s: the delay before the first retry; it doubles with each failure.
    """

    group: str
    max_retries: int
    retry_delay_s: float

    def plan(self, message: MessageExt, error: BaseException | None) -> _Plan:
        """Decide about a message whose handler has raised `error`."""
        failures = message.reconsume_times
        if isinstance(error, Reject) or failures >= self.max_retries:
            return _Plan(0, dead=True)
        if isinstance(error, Retry) and error.delay is not None:
            return _Plan(error.delay)
        delay_s = self.retry_delay_s * 2.0 ** min(failures, _MAX_DOUBLINGS)
        return _Plan(min(delay_s, max(self.retry_delay_s, _MAX_DOUBLED_S)))

    def log(self, what: str, message: MessageExt, error: BaseException, plan: _Plan) -> None:
        """Log a failure and its plan; `what` names the message."""
        following = f"the next one follows in {plan.delay_s:g} s"
        if plan.dead:
            following = f"it goes to the topic %DLQ%{self.group}"
        text = "%s: delivery %d of %d ended with %r; %s"
        deliveries = message.reconsume_times + 1, self.max_retries + 1
        decided = isinstance(error, Retry | Reject)
        level = logging.INFO if isinstance(error, Retry) and not plan.dead else logging.WARNING
        log.log(
            level, text, what, *deliveries, error, following, exc_info=None if decided else error
        )


def retry_delay_s(retry_delay: Seconds) -> float:
    """Return the checked argument `retry_delay` of a consumer."""
    return pause_s("retry_delay", retry_delay, DELAY_LEVELS_S[-1])


def summary(error: BaseException | None) -> str | None:
    """Return the type and the text of an error in one short line."""
    if error is None:
        return None
    text = format_exception_only(error)[-1 if isinstance(error, SyntaxError) else 0]
    line = " ".join(text.removeprefix(f"{type(error).__module__}.").split())
    return line.encode(errors="replace").decode()[:_MAX_ERROR_CHARS]

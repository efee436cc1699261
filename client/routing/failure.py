"""Classifies the outcome of a request: success, or how to retry. No I/O."""

import re
from contextlib import suppress
from enum import Enum
from typing import NamedTuple

from ledgermq.base.errors import ConnectError, LedgerMQError, PeerError, RequestTimeoutError
from ledgermq.client.errors import BrokerRefused
from ledgermq.client.result import SendStatus
from ledgermq.remoting.codes import ResponseCode
from ledgermq.remoting.command import RemotingCommand
from ledgermq.remoting.headers.send import LayoutChangedResponse
from ledgermq.remoting.response_codes import MAY_BE_STORED, NOT_LEADER

_NO_BUYER_ID, _NOT_IN_CURRENT_UNIT = 204, 205

STORED_CODES = frozenset(int(status) for status in SendStatus)
# The broker is busy or not the leader; it or another node of the group will accept the request.
FOLLOW_LEADER_CODES = frozenset(
    {ResponseCode.SYSTEM_BUSY, ResponseCode.SERVICE_NOT_AVAILABLE, ResponseCode.GO_AWAY}
)
# Remarks of temporary refusals with code 1: the leader changes, replicas are missing, a queue or
# the page cache is full, the broker has just started. Source: SendMessageProcessor of RocketMQ 4.9
# and 5.3; for a message that is sent back (36), the remark is the name of a PutMessageStatus.
_TEMPORARY_REMARK = re.compile(
    r"leader|no master|busy|flow control|unable to service|in.sync.replicas.not.enough"
    r"|service.not.available|create.mapp?ed.?file|unknown_error",
    re.IGNORECASE,
)
# Another broker may accept the request. Source: DefaultMQProducer.retryResponseCodes of RocketMQ 5.
_OTHER_BROKER_CODES = frozenset(
    {
        ResponseCode.SYSTEM_ERROR,
        ResponseCode.TOPIC_NOT_EXIST,
        ResponseCode.NO_PERMISSION,
        _NO_BUYER_ID,
        _NOT_IN_CURRENT_UNIT,
    }
)
# With these codes, the message may be in the log of a leader that has stepped down, and may still
# be committed. Only ledgermq's remarks tell whether that is so.
AMBIGUOUS_CODES = frozenset({ResponseCode.SYSTEM_ERROR, ResponseCode.SERVICE_NOT_AVAILABLE})
# The disk has no room, or the write has failed for that reason. Java's remarks have no colon here.
_FULL_DISK = ("service not available now: ", "service not available: ")
# These remarks report that the message has reached a leader; they may follow any other remark.
_UNSURE_REMARK = re.compile(f"{MAY_BE_STORED}|may have been carried out")


class LeaderChangedError(LedgerMQError):
    """The client has ended a pull, to repeat it at the new leader."""


class Step(Enum):
    """What to do after a failed attempt."""

    FOLLOW_LEADER = "refresh the route and retry until the timeout"
    OTHER_BROKER = "retry on another broker, a few times"
    NEW_LAYOUT = "choose the queue again by the new layout of the topic"
    GIVE_UP = "do not retry"


class Failure(NamedTuple):
    """One failed attempt.

    Attributes:
        step: how to continue.
        error: the cause.
        maybe_stored: the message may have been stored nevertheless.
        offered_mark: see `LayoutChangedResponse`.
    """

    step: Step
    error: LedgerMQError
    maybe_stored: bool
    offered_mark: int = 0

    @property
    def is_unsure(self) -> bool:
        """Whether the response was lost, or the broker itself does not know the outcome."""
        if isinstance(self.error, BrokerRefused):
            return bool(_UNSURE_REMARK.search(self.error.remark))
        return self.maybe_stored

    @property
    def is_full_disk(self) -> bool:
        """Whether the broker has refused the request because it has no room."""
        return isinstance(self.error, BrokerRefused) and self.error.remark.startswith(_FULL_DISK)


def classify_outcome(address: str, outcome: RemotingCommand | Exception) -> Failure | None:
    """Return the failure, or None if the outcome is a success."""
    if isinstance(outcome, RemotingCommand):
        return None if outcome.code in STORED_CODES else _classify_refusal(address, outcome)
    error = outcome if isinstance(outcome, LedgerMQError) else LedgerMQError(str(outcome))
    if isinstance(error, ConnectError):
        return Failure(Step.FOLLOW_LEADER, error, maybe_stored=False)
    # No reply: the message may be stored.
    step = Step.GIVE_UP if isinstance(error, RequestTimeoutError) else Step.FOLLOW_LEADER
    return Failure(step, error, maybe_stored=True)


def _classify_refusal(address: str, reply: RemotingCommand) -> Failure:
    remark = reply.remark or ""
    is_ambiguous = reply.code in AMBIGUOUS_CODES and not remark.startswith(
        (NOT_LEADER, *_FULL_DISK)
    )
    maybe_stored = is_ambiguous or bool(_UNSURE_REMARK.search(remark))
    error = BrokerRefused(address, reply.code, reply.remark, maybe_stored=maybe_stored)
    step = Step.GIVE_UP
    if reply.code == ResponseCode.SYSTEM_BUSY:
        with suppress(PeerError):  # other causes have no such header
            return Failure(Step.NEW_LAYOUT, error, False, LayoutChangedResponse.of(reply).layout)
    if reply.code in FOLLOW_LEADER_CODES or (
        reply.code == ResponseCode.SYSTEM_ERROR and _TEMPORARY_REMARK.search(remark)
    ):
        step = Step.FOLLOW_LEADER
    elif reply.code in _OTHER_BROKER_CODES:
        step = Step.OTHER_BROKER
    return Failure(step, error, maybe_stored)

"""The status codes of responses to gRPC clients, and the code for each error. No I/O."""

from enum import IntEnum
from typing import Final

from ledgermq.client.errors import (
    BrokerRefused,
    ClientError,
    NameServerUnreachable,
    NoLeader,
    RequestFailed,
    SendTimeout,
    TopicNotFound,
)
from ledgermq.remoting.codes import ResponseCode

from .schema import pb

# The response messages of all calls except Telemetry; each has a status.
Response = (
    pb.AckMessageResponse
    | pb.ChangeInvisibleDurationResponse
    | pb.EndTransactionResponse
    | pb.ForwardMessageToDeadLetterQueueResponse
    | pb.HeartbeatResponse
    | pb.NotifyClientTerminationResponse
    | pb.QueryAssignmentResponse
    | pb.QueryRouteResponse
    | pb.RecallMessageResponse
    | pb.ReceiveMessageResponse
    | pb.SendMessageResponse
    | pb.SyncLiteSubscriptionResponse
)


class Code(IntEnum):
    """Outcomes of requests, as in apache.rocketmq.v2."""

    OK = 20000
    MULTIPLE_RESULTS = 30000
    BAD_REQUEST = 40000
    ILLEGAL_TOPIC = 40002
    ILLEGAL_CONSUMER_GROUP = 40003
    ILLEGAL_MESSAGE_TAG = 40004
    ILLEGAL_MESSAGE_KEY = 40005
    ILLEGAL_MESSAGE_GROUP = 40006
    ILLEGAL_MESSAGE_PROPERTY_KEY = 40007
    INVALID_TRANSACTION_ID = 40008
    ILLEGAL_MESSAGE_ID = 40009
    ILLEGAL_FILTER_EXPRESSION = 40010
    ILLEGAL_INVISIBLE_TIME = 40011
    ILLEGAL_DELIVERY_TIME = 40012
    INVALID_RECEIPT_HANDLE = 40013
    MESSAGE_TYPE_MISMATCH = 40014
    UNRECOGNIZED_CLIENT_TYPE = 40015
    CLIENT_ID_REQUIRED = 40017
    ILLEGAL_LITE_TOPIC = 40020
    UNAUTHORIZED = 40100
    FORBIDDEN = 40300
    MESSAGE_NOT_FOUND = 40401
    TOPIC_NOT_FOUND = 40402
    CONSUMER_GROUP_NOT_FOUND = 40403
    MESSAGE_BODY_TOO_LARGE = 41301
    MESSAGE_BODY_EMPTY = 41302
    PROPERTIES_TOO_LARGE = 43101
    TOO_MANY_REQUESTS = 42900
    TOO_MANY_NAMES = 42902
    INTERNAL_SERVER_ERROR = 50001
    HA_NOT_AVAILABLE = 50002
    NOT_SUPPORTED = 50100
    PROXY_TIMEOUT = 50400
    PERSISTENCE_TIMEOUT = 50401
    REPLICATION_TIMEOUT = 50402


# An error text may quote the client's input; a long one keeps this much of its start and its end.
_KEPT_CHARS: Final = 400


class Rejection(Exception):
    """Fails a request with a status code and an error text for the client."""

    def __init__(self, code: Code, text: str) -> None:
        if len(text) > 2 * _KEPT_CHARS:
            text = f"{text[:_KEPT_CHARS]}…{text[-_KEPT_CHARS:]}"
        super().__init__(text)
        self.code = code


# Status codes by the response code of a broker or name server.
_BY_RESPONSE: Final[dict[int, Code]] = {
    ResponseCode.SYSTEM_BUSY: Code.TOO_MANY_REQUESTS,
    ResponseCode.REQUEST_CODE_NOT_SUPPORTED: Code.NOT_SUPPORTED,
    ResponseCode.NO_PERMISSION: Code.FORBIDDEN,
    ResponseCode.TOPIC_NOT_EXIST: Code.TOPIC_NOT_FOUND,
    ResponseCode.SUBSCRIPTION_GROUP_NOT_EXIST: Code.CONSUMER_GROUP_NOT_FOUND,
    ResponseCode.NO_MESSAGE: Code.INVALID_RECEIPT_HANDLE,
}


def rejection_of(error: ClientError | Rejection) -> Rejection:
    """Return the rejection for an error of a request to name servers or brokers."""
    if isinstance(error, Rejection):
        return error
    code = Code.INTERNAL_SERVER_ERROR
    if isinstance(error, BrokerRefused):
        code = _BY_RESPONSE.get(error.code, code)
        return Rejection(code, error.remark or str(error))
    if isinstance(error, TopicNotFound):
        code = Code.TOPIC_NOT_FOUND
    elif isinstance(error, NoLeader | RequestFailed | NameServerUnreachable) or (
        isinstance(error, SendTimeout) and error.maybe_stored  # else brokers have refused it
    ):
        code = Code.PROXY_TIMEOUT
    return Rejection(code, str(error))


def set_error(status: pb.Status, error: ClientError | Rejection) -> None:
    """Set a `Status` to the code and text of an error."""
    rejection = rejection_of(error)
    status.code, status.message = rejection.code, str(rejection)


def summarize(response: pb.SendMessageResponse | pb.AckMessageResponse) -> None:
    """Set the status of a response to that of its entries, or to MULTIPLE_RESULTS."""
    if len({entry.status.code for entry in response.entries}) == 1:
        response.status.CopyFrom(response.entries[0].status)
    else:
        response.status.CopyFrom(pb.Status(code=Code.MULTIPLE_RESULTS))

"""Headers for sending messages, giving them back, and request-reply."""

from .base import Header, Int32, Int64


class SendMessageRequest(Header):
    """Codes 10 and 324: with long field names.

    Attributes:
        layout: ledgermq: the `layout_mark` by which the queue was chosen, or `ANY_LAYOUT`.
        once: ledgermq: only the attempts of this call have its unique keys and `GRPC_SENDER`.
        again: ledgermq, with `once`: an earlier attempt may be stored.
    """

    topic: str
    queue_id: Int32
    sys_flag: Int32
    born_timestamp: Int64
    flag: Int32
    producer_group: str = ""
    default_topic: str = ""
    default_topic_queue_nums: Int32 = 4
    properties: str | None = None
    reconsume_times: Int32 | None = None
    unit_mode: bool = False
    batch: bool = False
    max_reconsume_times: Int32 | None = None
    broker_name: str | None = None
    layout: Int32 | None = None
    once: bool | None = None
    again: bool | None = None


class SendMessageRequestV2(
    SendMessageRequest,
    kw_only=True,
    rename={
        "producer_group": "a",
        "topic": "b",
        "default_topic": "c",
        "default_topic_queue_nums": "d",
        "queue_id": "e",
        "sys_flag": "f",
        "born_timestamp": "g",
        "flag": "h",
        "properties": "i",
        "reconsume_times": "j",
        "unit_mode": "k",
        "max_reconsume_times": "l",
        "batch": "m",
        "broker_name": "n",
    },
):
    """Codes 310, 320 and 325: the same fields with one-letter names, which need fewer bytes."""

    # msgspec renames only the fields that a class declares itself.
    topic: str
    queue_id: Int32
    sys_flag: Int32
    born_timestamp: Int64
    flag: Int32
    producer_group: str = ""
    default_topic: str = ""
    default_topic_queue_nums: Int32 = 4
    properties: str | None = None
    reconsume_times: Int32 | None = None
    unit_mode: bool = False
    batch: bool = False
    max_reconsume_times: Int32 | None = None
    broker_name: str | None = None
    layout: Int32 | None = None
    once: bool | None = None
    again: bool | None = None


class SendMessageResponse(
    Header,
    rename={
        "msg_id": "msgId",
        "queue_id": "queueId",
        "queue_offset": "queueOffset",
        "transaction_id": "transactionId",
        "msg_region": "MSG_REGION",
        "trace_on": "TRACE_ON",
        "recall_handle": "recallHandle",
    },
):
    """Reply of every send.

    Attributes:
        msg_id: offset message id, not the client's id; comma-joined for a batch.
        queue_offset: for a batch that of its first message.
        transaction_id: the client's id (UNIQ_KEY).
        recall_handle: names a timer message in its recall (370).
    """

    msg_id: str
    queue_id: Int32
    queue_offset: Int64
    transaction_id: str | None = None
    msg_region: str | None = None
    trace_on: str | None = None
    recall_handle: str | None = None


class LayoutChangedResponse(Header):
    """Response 2 to a send whose queue may be chosen by an old layout.

    Attributes:
        layout: the mark to use with the send's route, if the broker accepts that route; else 0.
    """

    layout: Int32


class RecallMessageRequest(Header):
    """Code 370: do not deliver a timer message."""

    topic: str
    recall_handle: str
    producer_group: str | None = None


class SendBackRequest(Header):
    """Code 36: a consumer gives back a message that it could not process, to get it again later.

    Attributes:
        offset: commitlog offset of the message.
        delay_level: 0: the broker chooses by the number of attempts; below 0: no more attempts.
        not_a_failure: the consumer stops and has not processed the message, so the message keeps
            its number of attempts. Java's brokers ignore this field and the next two.
        error: why the last attempt failed; it is stored with a dead letter.
        attempts: deliveries of a dead letter, including those that the consumer repeated itself.
    """

    offset: Int64
    group: str
    delay_level: Int32
    origin_msg_id: str | None = None
    origin_topic: str | None = None
    unit_mode: bool = False
    max_reconsume_times: Int32 | None = None
    not_a_failure: bool | None = None
    error: str | None = None
    attempts: Int32 | None = None


class PushReplyRequest(Header):
    """Code 326, broker to producer: the reply to a request message."""

    producer_group: str
    topic: str
    default_topic: str
    default_topic_queue_nums: Int32
    queue_id: Int32
    sys_flag: Int32
    born_timestamp: Int64
    flag: Int32
    born_host: str
    store_host: str
    store_timestamp: Int64
    properties: str | None = None
    reconsume_times: Int32 | None = None
    unit_mode: bool = False

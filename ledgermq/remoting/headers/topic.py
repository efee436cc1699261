"""Headers for creating, changing, deleting and querying topics."""

from .base import Header, Int32


class CreateTopicRequest(Header):
    """Code 17: create a topic or change it.

    Attributes:
        perm: bits 4 read, 2 write, 1 inherit.
        attributes: changes as "+key=value,-key".
        force: remove read queues although they store messages. RocketMQ's tools set it only in
            the request for static topics, which shares this header.
        layout: ledgermq's addition: the `layout_text` of all broker groups that get this request.
    """

    topic: str
    read_queue_nums: Int32
    write_queue_nums: Int32
    perm: Int32
    topic_filter_type: str
    default_topic: str = ""
    topic_sys_flag: Int32 = 0
    order: bool = False
    attributes: str | None = None
    force: bool | None = None
    layout: str | None = None


class CreateTopicListRequest(Header):
    """Code 18; the body has the topics. `force` is ledgermq's addition, and works as in code 17."""

    force: bool | None = None


class TopicRequest(Header):
    """Codes 202, 217, 300, 351 and 77023: a topic, by name."""

    topic: str


class DeleteTopicRequest(Header):
    """Code 215.

    Attributes:
        lmq_stored: ledgermq; the deletion is refused if the topic has ever stored more messages.
    """

    topic: str
    lmq_stored: int | None = None


class ForgetBrokerRequest(Header):
    """Code 77022: remove a retired broker from the layout and the cuts of a topic."""

    topic: str
    broker_name: str


class DeleteTopicInNamesrvRequest(Header):
    """Code 216; without a cluster the entries of all brokers are deleted."""

    topic: str
    cluster_name: str | None = None

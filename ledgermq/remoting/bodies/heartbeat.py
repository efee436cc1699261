# ruff: noqa: RUF012 (msgspec gives every instance an empty list or dict of its own)
"""A client's heartbeat: its producer and consumer groups, sent every 30 seconds."""

from typing import cast

import msgspec

from .base import Body

# C++ clients send the position in these lists instead of Java's name.
# Source: docs/internals/upstream/client-quirks.md §2.
_ENUMS = {
    "consumeType": ("CONSUME_ACTIVELY", "CONSUME_PASSIVELY", "CONSUME_POP"),
    "messageModel": ("BROADCASTING", "CLUSTERING"),
    "consumeFromWhere": (
        "CONSUME_FROM_LAST_OFFSET",
        "CONSUME_FROM_LAST_OFFSET_AND_FROM_MIN_WHEN_BOOT_FIRST",
        "CONSUME_FROM_MIN_OFFSET",
        "CONSUME_FROM_MAX_OFFSET",
        "CONSUME_FROM_FIRST_OFFSET",
        "CONSUME_FROM_TIMESTAMP",
    ),
}


class SubscriptionData(Body, gc=False):
    """A subscribed topic.

    Not tracked by the garbage collector: a broker may keep 100,000 of them, and visiting each would
    stop it for a tenth of a second.

    Attributes:
        sub_string: the expression as the user wrote it, "*" for all.
        tags_set: the tags in it.
        code_set: Java hash codes of the tags.
        sub_version: ms since 1970 when the client made it; the highest one counts.
        expression_type: "TAG" or "SQL92".
    """

    topic: str = ""
    sub_string: str = "*"
    tags_set: tuple[str, ...] = ()
    code_set: tuple[int, ...] = ()
    sub_version: int = 0
    class_filter_mode: bool = False
    expression_type: str = "TAG"


class ProducerData(Body):
    """A producer group of the client."""

    group_name: str = ""


class ConsumerData(Body):
    """A consumer group of the client.

    Attributes:
        lmq_upgrade: ledgermq; the release that this gRPC client needs to keep order at a shutdown.
        lmq_lacks: ledgermq; the compression libraries that the client or its `mqproxy` lacks.
        lmq_has_polled: ledgermq; whether the program of a `PullConsumer` has called `poll`.
        lmq_has_sought: ledgermq; it has called `seek` for a queue since its last commit.
        lmq_never_popped: ledgermq; the program of a simple consumer has asked for no message yet.
        lmq_or_first: ledgermq; instead of "latest", a new group gets the messages on the disks.
        lmq_undecided: ledgermq; a `PullConsumer` will send `lmq_or_first` if its program polls.
    """

    group_name: str = ""
    consume_type: str = "CONSUME_PASSIVELY"
    message_model: str = "CLUSTERING"
    consume_from_where: str = "CONSUME_FROM_LAST_OFFSET"
    subscription_data_set: list[SubscriptionData] = []
    unit_mode: bool = False
    lmq_upgrade: str | None = None
    lmq_lacks: str | None = None
    lmq_has_polled: bool | None = None
    lmq_has_sought: bool | None = None
    lmq_never_popped: bool | None = None
    lmq_or_first: bool | None = None
    lmq_undecided: bool | None = None


class HeartbeatData(Body):
    """Body of 34.

    Attributes:
        heartbeat_fingerprint: not 0 in the second form, which may omit subscriptions.
        without_sub: subscriptions are omitted; the broker keeps those that it has.
        lmq_confirms_checks: ledgermq; the sender relays transaction checks, and responds to those
            that reach the producer.
        lmq_follows: ledgermq; a node of a broker group reports its role, now and after each change.
        lmq_relay: ledgermq, with `lmq_follows`; a follower passes the heartbeat on to its leader.
        lmq_padding: ledgermq; becomes the response's body, so that both need full-size packets.
        lmq_release: ledgermq; the sender's release number.
    """

    client_id: str = msgspec.field(name="clientID", default="")
    producer_data_set: list[ProducerData] = []
    consumer_data_set: list[ConsumerData] = []
    heartbeat_fingerprint: int = 0
    without_sub: bool = False
    lmq_confirms_checks: bool | None = None
    lmq_follows: bool | None = None
    lmq_relay: bool | None = None
    lmq_padding: str | None = None
    lmq_release: int | None = None

    @classmethod
    def adapt(cls, tree: object) -> object:
        """Replace the numeric enums of C++ clients by names."""
        if isinstance(tree, dict):
            consumers = tree.get("consumerDataSet")
            for consumer in consumers if isinstance(consumers, list) else []:
                if isinstance(consumer, dict):
                    _name_enums(cast(dict[str, object], consumer))
        return tree


def _name_enums(consumer: dict[str, object]) -> None:
    for field, names in _ENUMS.items():
        value = consumer.get(field)
        if isinstance(value, int) and 0 <= value < len(names):
            consumer[field] = names[value]

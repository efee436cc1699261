"""Subscriptions: `*`, tags joined by `||`, or a SQL92 filter. No I/O."""

import re
from collections.abc import Mapping

from ledgermq.base.logger import get_logger
from ledgermq.remoting.bodies.heartbeat import SubscriptionData
from ledgermq.remoting.message import java_hash
from ledgermq.remoting.names import RETRY_PREFIX

from .errors import InvalidArgument, WrongType
from .outgoing import check_topic

log = get_logger(__name__)

ALL = "*"
TAG, SQL = "TAG", "SQL92"
# Separators, wildcards, quotes and operators of other syntaxes, and full-width separators.
_EXPRESSION = re.compile(
    r"""[|,;&*?!<>='"\uff5c\uff0c\uff1b\u3001]|\s(or|and|in)\s|^#$|\.#""", re.IGNORECASE
)


class Subscription:
    """A group's subscription to one topic.

    Attributes:
        topic: the topic's name.
        expression: as given by the application; "*" for everything.
        kind: "TAG", or "SQL92" for a filter that only the broker evaluates.
        tags: the subscribed tags; empty for every message.
        version: the time of the subscription in ms; brokers keep the newest one of a group.
    """

    def __init__(self, topic: str, expression: str, version: int, kind: str = TAG) -> None:
        if not topic:
            raise InvalidArgument(
                "a subscription without a topic", 'Give a name, for example "TopicTest"'
            )
        self.topic = topic
        self.expression = expression.strip() or ALL
        self.version = version
        self.kind = kind
        by_tags = kind == TAG and self.expression != ALL
        parts = self.expression.split("||") if by_tags else ()
        self.tags = frozenset(tag.strip() for tag in parts if tag.strip())
        if by_tags and not self.tags:
            raise InvalidArgument(
                f"subscription {expression!r} of topic {topic} has no tag",
                'Write "*" for everything, or tags as in "TagA || TagB"',
            )

    def slip(self) -> str:
        """Return a warning if a tag looks like a mistyped expression, else "".

        It is no error, because a message may really have such a tag.
        """
        odd = sorted(tag for tag in self.tags if _EXPRESSION.search(tag))
        if not odd:
            return ""
        return (
            f"the subscription to {self.topic} takes {odd[0]!r} as one literal tag, and skips"
            ' messages with other tags. Write "TagA || TagB", "*" alone, or a filter in sql=.'
            " seek() returns to skipped messages"
        )

    def wants(self, tag: str | None) -> bool:
        """Return whether the subscription includes this tag; brokers compare only its hash."""
        return not self.tags or tag in self.tags

    def is_false_match(self, tag: str | None) -> bool:
        """Return whether brokers take a tag for a subscribed one, because of an equal hash."""
        return not self.wants(tag) and java_hash(tag or "") in map(java_hash, self.tags)

    def to_data(self) -> SubscriptionData:
        """Return the subscription in the format of heartbeats."""
        tags = tuple(sorted(self.tags))
        return SubscriptionData(
            topic=self.topic,
            sub_string=self.expression,
            tags_set=tags,
            code_set=tuple(map(java_hash, tags)),
            sub_version=self.version,
            expression_type=self.kind,
        )


def retry_topic(group: str) -> str:
    """Return the topic to which brokers write the messages that a group has sent back."""
    return RETRY_PREFIX + group


def parse(
    topics: str | Mapping[str, str],
    group: str,
    version: int,
    *,
    retries: bool,
    sql: str | None = None,
) -> dict[str, Subscription]:
    """Return the subscriptions of a group by topic.

    Args:
        topics: a topic, or a mapping from topics to expressions.
        group: the consumer group.
        version: see `Subscription.version`.
        retries: add the group's retry topic.
        sql: a SQL92 filter for all topics.

    Raises:
        InvalidArgument: no topic, a name that no topic can have, an expression without a tag, or
            tags beside `sql`.
        WrongType: for example a list of topics, or of tags.
    """
    if not isinstance(topics, str | Mapping):
        raise WrongType(
            f"topics of type {type(topics).__name__}",
            'Give one topic, or several with their tags: {"Orders": "*", "Payments": "paid"}',
        )
    wanted = {topics: ALL} if isinstance(topics, str) else dict(topics)
    if not all(isinstance(text, str) for text in wanted.values()):
        raise WrongType(f"tags that are no str: {wanted}", 'Join them, as in "TagA || TagB"')
    if not wanted:
        raise InvalidArgument(
            f"group {group} subscribes to no topic", 'Give one, for example {"TopicTest": "*"}'
        )
    kind = TAG
    if sql is not None:
        if not sql.strip():
            raise InvalidArgument("sql= is empty", "Leave it out to get all messages")
        if any(text.strip() not in {ALL, ""} for text in wanted.values()):
            raise InvalidArgument(
                "tags cannot be given beside sql=", "Write them in the filter: TAGS IN ('TagA')"
            )
        wanted, kind = dict.fromkeys(wanted, sql), SQL
    for topic in wanted:
        check_topic(topic)
    found = {topic: Subscription(topic, text, version, kind) for topic, text in wanted.items()}
    for slip in filter(None, map(Subscription.slip, found.values())):
        log.warning("consumer group %s: %s", group, slip)
    if retries:
        topic = retry_topic(group)
        found.setdefault(topic, Subscription(topic, ALL, version))
    return found

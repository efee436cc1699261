"""Warns when members of a group read different topics or tags."""

from collections.abc import Iterable, Mapping

from ledgermq.base.errors import LedgerMQError
from ledgermq.base.logger import get_logger
from ledgermq.client.routing.instance import Instance
from ledgermq.client.subscription import Subscription
from ledgermq.remoting.bodies.consumer import ConsumerConnection
from ledgermq.remoting.bodies.heartbeat import SubscriptionData
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from ledgermq.remoting.headers.client import ConsumerConnectionRequest
from ledgermq.remoting.names import RETRY_PREFIX

log = get_logger(__name__)

_TIMEOUT_MS = 3000


class SameTopics:
    """Compares this member's subscriptions with those that a broker has of the group.

    A broker has one table for the group, from the last heartbeat. Each member computes its share of
    the queues from the number of all members. So if a member does not read a topic, its share of
    that topic is never consumed.
    """

    def __init__(self, instance: Instance, group: str, mine: Mapping[str, Subscription]) -> None:
        self._instance = instance
        self._group = group
        self._mine = _described(s.to_data() for s in mine.values())
        self._warned = self._mine

    async def check(self, address: str) -> None:
        """Ask a broker; log a difference once."""
        command = request(
            RequestCode.GET_CONSUMER_CONNECTION_LIST,
            ConsumerConnectionRequest(consumer_group=self._group).to_ext(),
        )
        try:
            reply = await self._instance.call("subscriptions", address, command, _TIMEOUT_MS)
            table = ConsumerConnection.decode(reply.body).subscription_table
        except LedgerMQError as e:
            log.debug("group %s: %s", self._group, e)
            return
        others = _described(table.values())
        if others and others not in (self._mine, self._warned):
            self._warned = others
            log.warning(
                "group %s: this member reads %s, another one %s, so some messages reach no member."
                " Give each program its own group, or all members the same topics and tags",
                self._group,
                self._mine,
                others,
            )


def _described(subscriptions: Iterable[SubscriptionData]) -> str:
    return ", ".join(
        f"{s.topic} ({' || '.join(sorted(s.tags_set)) or s.sub_string})"
        for s in sorted(subscriptions, key=lambda s: s.topic)
        if not s.topic.startswith(RETRY_PREFIX)
    )

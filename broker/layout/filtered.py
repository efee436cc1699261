"""Lets a filter pass the cuts before which it has nothing left to read.

A program that polls commits after it has got messages. If its filter rejects all that remain
before a cut, its consumer group's offsets never reach the cut. The broker must not move them,
because the program may only peek into a group whose workers have another filter. So only pulls with
this filter pass, while all members have it. Nothing is stored: a new leader looks again.
"""

from typing import Final

from ledgermq.broker.filter.conflict import Selector
from ledgermq.remoting.bodies.stats import MessageQueue
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import request
from ledgermq.remoting.headers.pull import SUBSCRIPTION_BIT, PullMessageRequest, PullMessageResponse
from ledgermq.remoting.message import PropertyName
from ledgermq.remoting.message.properties import decode_properties
from ledgermq.remoting.message.record import peek_record
from ledgermq.remoting.names import TOOLS_GROUP

from .other_groups import OtherGroups

# The pulls for one queue in one round; the next round continues there.
MAX_PULLS = 100
_WITHOUT_MESSAGE: Final = frozenset(
    {
        ResponseCode.PULL_NOT_FOUND,
        ResponseCode.PULL_RETRY_IMMEDIATELY,
        ResponseCode.PULL_OFFSET_MOVED,
    }
)


class FilteredReader:
    """The common filter of a consumer group's members in one topic.

    Attributes:
        selector: that filter.
        passed: the number of the last cut before which it wants no unfinished message.
    """

    def __init__(self, selector: Selector, others: OtherGroups) -> None:
        self.selector = selector
        self.passed = 0
        self._others = others
        # By queue: from the first offset to the second, no message is wanted; is the second one?
        self._searched: dict[MessageQueue, tuple[int, int, bool]] = {}

    async def skip(self, queue: MessageQueue, start: int, end: int) -> int:
        """Return the first offset from `start` on that the filter may want; `end` or more: none.

        Raises:
            PeerError: the queue's broker does not respond, or refuses the pull.
        """
        first, offset, is_wanted = self._searched.get(queue, (start, start, False))
        if not first <= start <= offset:
            offset, is_wanted = start, False
        for _ in range(MAX_PULLS):
            if is_wanted or offset >= end:
                break
            following, is_wanted = await self._pull(queue, offset)
            if following <= offset and not is_wanted:
                break
            offset = following
            self._searched[queue] = start, offset, is_wanted
        return offset

    async def _pull(self, queue: MessageQueue, offset: int) -> tuple[int, bool]:
        """Return the offset of the next wanted message and True, or where to continue and False."""
        selector = self.selector
        is_sql = isinstance(selector, str)
        header = PullMessageRequest(
            consumer_group=TOOLS_GROUP,
            topic=queue.topic,
            queue_id=queue.queue_id,
            queue_offset=offset,
            max_msg_nums=1,
            sys_flag=SUBSCRIPTION_BIT,
            subscription=selector if isinstance(selector, str) else "||".join(selector),
            expression_type="SQL92" if is_sql else "TAG",
        )
        command = request(RequestCode.PULL_MESSAGE, header.to_ext())
        answer = await self._others.ask(queue.broker_name, command, _WITHOUT_MESSAGE)
        if not answer.body:
            return PullMessageResponse.of(answer).next_begin_offset, False
        found = peek_record(answer.body)
        # The broker has compared only the hashes of the tags.
        if is_sql or decode_properties(found.properties).get(PropertyName.TAGS) in set(selector):
            return found.queue_offset, True
        return found.queue_offset + 1, False

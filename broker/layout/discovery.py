"""Records the layout of topics that were created in several broker groups one by one.

Without it, a group would accept the keys of another one that is missing from a route.
"""

import asyncio
import logging
from collections.abc import Callable
from typing import Final

from ledgermq.base.errors import LedgerMQError, PeerError
from ledgermq.base.tasks import start_task
from ledgermq.broker.state import layouts
from ledgermq.remoting.bodies.layout import LayoutChange, TopicLayout
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import request
from ledgermq.remoting.names import PERM_WRITE

from .other_groups import OtherGroups
from .store import LayoutStore

log = logging.getLogger(__name__)

# A changed topic is checked after this time, when the name servers have its registration.
GATHER_S = 0.5
_RETRY_S: Final = 3.0


class Discovery:
    """Compares the routes of changed topics with their layouts, while this node leads.

    Args:
        stored: the layouts of this broker group.
        others: all broker groups.
        has_keys: whether a topic exists, and producers choose its queues.
    """

    def __init__(
        self, stored: LayoutStore, others: OtherGroups, has_keys: Callable[[str], bool]
    ) -> None:
        self._stored = stored
        self._others = others
        self._has_keys = has_keys
        self._unchecked: set[str] = set()
        self._task: asyncio.Task[None] | None = None

    def check(self, topic: str) -> None:
        """Check a topic soon, and again until that succeeds."""
        if self._has_keys(topic) and self._others.has_name_servers:
            self._unchecked.add(topic)
            if self._task is None or self._task.done():
                self._task = start_task(self._run())

    def stop(self) -> list[asyncio.Task[None]]:
        """Cancel the checks; return the tasks to wait for."""
        task, self._task, self._unchecked = self._task, None, set()
        return [task] if task and task.cancel() else []

    async def _run(self) -> None:
        while self._unchecked:
            await asyncio.sleep(GATHER_S)
            topics, self._unchecked = self._unchecked, set()
            if failed := await self._failed(topics):
                self._unchecked |= failed
                await asyncio.sleep(_RETRY_S)

    async def _failed(self, topics: set[str]) -> set[str]:
        """Check topics, and return those that must be checked again."""
        names = await self._others.names()
        if self._stored.broker_name not in names:
            return topics
        failed = set()
        # A group that starts later checks its topics itself.
        for topic in filter(self._has_keys, topics if len(names) > 1 else ()):
            try:
                await self._record(topic)
            except LedgerMQError as e:
                log.debug("layout of topic %s is not recorded yet: %s", topic, e)
                failed.add(topic)
        return failed

    async def _record(self, topic: str) -> None:
        me, route = self._stored.broker_name, (await self._others.route(topic)).queue_datas
        if all(one.broker_name != me for one in route):
            raise PeerError(ResponseCode.TOPIC_NOT_EXIST, f"its route lacks {me}")
        queues = {q.broker_name: q.write_queue_nums for q in route if q.perm & PERM_WRITE}
        others = [name for name, count in queues.items() if count and name != me]
        if not queues.get(me) or not others:
            return
        known = {name: await self._tell(name, LayoutChange(topic=topic)) for name in others}
        if None in known.values():
            return  # Java brokers get no layout: `ledgermq move` makes one when it takes them out
        for name, layout in known.items():
            if layout and layouts.with_groups(layout, queues) is not layout:
                await self._tell(name, LayoutChange(topic=topic, queues=queues))
        await self._stored.add_groups(topic, queues)

    async def _tell(self, broker_name: str, change: LayoutChange) -> TopicLayout | None:
        """Return the broker's layout; None if it does not support layouts."""
        command = request(RequestCode.CHANGE_LAYOUT, body=change.encode())
        unknown = ResponseCode.REQUEST_CODE_NOT_SUPPORTED
        answer = await self._others.ask(broker_name, command, {unknown})
        return None if answer.code == unknown else TopicLayout.decode(answer.body)

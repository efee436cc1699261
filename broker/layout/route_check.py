"""Decides whether senders may follow a route that differs from a topic's settled layout.

They may if an operator has changed the topic, for example with `updateTopic`. They must not if the
route only lacks a broker group that is down or not registered yet: the other groups would accept
its keys without a cut.

A lite topic stores an allowed route as its layout. If its senders were offered the stored mark
instead, they could keep their route after a later change back to that mark.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from ledgermq.base.clock import mono_ms
from ledgermq.base.errors import PeerError
from ledgermq.base.log_once import LogOnce
from ledgermq.base.tasks import cancel_all, start_task
from ledgermq.remoting.bodies.layout import TopicLayout, layout_mark
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import request
from ledgermq.remoting.headers.topic import TopicRequest
from ledgermq.remoting.names import PERM_WRITE

from .other_groups import OtherGroups
from .store import LayoutStore

log = logging.getLogger(__name__)

# A checked route counts for this long; a sender tries again after 500 ms.
_VALID_MS: Final = 3000
_PAUSE_S: Final = 0.2
_LOG_AGAIN_MS: Final = 60_000

AdoptRoute = Callable[[str, TopicLayout, dict[str, int]], Awaitable[None]]


class RouteCheck:
    """Checks the routes of topics in the background, when senders ask for it.

    `adopt` gives a lite topic the write queues of its route, or raises `PeerError`.
    """

    def __init__(self, stored: LayoutStore, others: OtherGroups, adopt: AdoptRoute) -> None:
        self._adopt_route = adopt
        self._stored = stored
        self._others = others
        # Topic -> the mark of its complete route, and when that was requested.
        self._complete: dict[str, tuple[int, int]] = {}
        self._checks: dict[str, asyncio.Task[None]] = {}
        # Lite topic -> why its route was not adopted, and when.
        self._problems: dict[str, tuple[str, int]] = {}
        self._once = LogOnce(log, _LOG_AGAIN_MS)

    def problem(self, topic: str) -> str:
        """Return why the last check has refused the route of a lite topic; else ""."""
        problem, checked_ms = self._problems.get(topic, ("", 0))
        return problem if mono_ms() - checked_ms < _VALID_MS else ""

    def is_complete(self, topic: str, layout: TopicLayout, mark: int) -> bool:
        """Whether the route with this mark is known to be complete; if not, start a check."""
        known, checked_ms = self._complete.get(topic, (0, 0))
        if known == mark and mono_ms() - checked_ms < _VALID_MS:
            return True
        if topic not in self._checks:
            task = start_task(self._check(topic, layout))
            task.add_done_callback(lambda _: self._checks.pop(topic))
            self._checks[topic] = task
        return False

    async def _check(self, topic: str, layout: TopicLayout) -> None:
        now_ms = mono_ms()
        self._complete = {t: c for t, c in self._complete.items() if now_ms - c[1] < _VALID_MS}
        with suppress(PeerError):  # a group is down
            queues = (await self._others.route(topic)).queue_datas
            listed = {one.broker_name for one in queues}
            missing = [name for name, n in layout.queues.items() if n and name not in listed]
            if all([await self._has_deleted(name, topic) for name in missing]):
                counts = {q.broker_name: q.write_queue_nums for q in queues if q.perm & PERM_WRITE}
                mark = layout_mark(counts)
                if not self._stored.is_lite(topic):
                    self._complete[topic] = mark, now_ms
                elif mark != layout.mark:
                    await self._adopt(topic, layout, counts)
        await asyncio.sleep(_PAUSE_S)

    async def _adopt(self, topic: str, layout: TopicLayout, queues: dict[str, int]) -> None:
        try:
            await self._adopt_route(topic, layout, queues)
        except PeerError as e:
            self._problems = {t: p for t, p in self._problems.items() if self.problem(t)}
            self._problems[topic] = e.remark, mono_ms()
            self._once.warning("sends to %s are rejected: %s", topic, e.remark)

    async def _has_deleted(self, broker_name: str, topic: str) -> bool:
        command = request(RequestCode.GET_TOPIC_CONFIG, TopicRequest(topic=topic).to_ext())
        answer = await self._others.ask(broker_name, command, {ResponseCode.TOPIC_NOT_EXIST})
        return answer.code == ResponseCode.TOPIC_NOT_EXIST

    async def close(self) -> None:
        """Stop the checks."""
        tasks = list(self._checks.values())
        await cancel_all(*tasks)

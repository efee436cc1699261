"""Finds the task that a worker requeues again and again, for `mqadmin doctor`. No I/O.

Brokers cannot: a requeue counts as no failure, and each one stores a new copy.
"""

from collections import OrderedDict
from collections.abc import Container
from typing import Final, NamedTuple

from kombu.utils.json import loads

from ledgermq.base.errors import shortened
from ledgermq.remoting.bodies.consumer import Holdup
from ledgermq.remoting.bodies.health import Kind
from ledgermq.remoting.message import MessageExt

_MANY: Final = 3
_MAX_TASKS: Final = 1000
_MAX_NAME_CHARS: Final = 200
# A task that stays away for this long, plus twice its usual time, has ended at another worker.
_GRACE_MS: Final = 5000


class _Task(NamedTuple):
    topic: str
    name: str
    first_ms: int
    last_ms: int = 0
    requeues: int = 0

    def is_expected(self, now_ms: int) -> bool:
        usual_ms = (self.last_ms - self.first_ms) // max(self.requeues - 1, 1)
        return now_ms < self.last_ms + 2 * usual_ms + _GRACE_MS


class Requeues:
    """The requeued tasks of one queue in one worker, by message id."""

    def __init__(self) -> None:
        self._tasks: OrderedDict[str, _Task] = OrderedDict()

    def add(self, message: MessageExt, now_ms: int) -> None:
        """Count a requeue."""
        task = self._tasks.pop(message.msg_id, None) or _Task(message.topic, _name(message), now_ms)
        self._tasks[message.msg_id] = task._replace(last_ms=now_ms, requeues=task.requeues + 1)
        if len(self._tasks) > _MAX_TASKS:
            self._tasks.popitem(last=False)

    def remove(self, message: MessageExt) -> None:
        """Forget a task that has ended."""
        if self._tasks:
            self._tasks.pop(message.msg_id, None)

    def report(self, held_ids: Container[str], now_ms: int) -> list[Holdup]:
        """Describe the task that has kept returning for the longest time, if there is one."""
        returning = [
            (task.last_ms - task.first_ms, msg_id, task)
            for msg_id, task in self._tasks.items()
            if task.requeues >= _MANY and (msg_id in held_ids or task.is_expected(now_ms))
        ]
        if not returning:
            return []
        lasted_ms, msg_id, task = max(returning)
        detail = f"one worker has requeued {task.name} {task.requeues} times"
        return [
            Holdup(
                kind=Kind.REQUEUED_TASK,
                topic=task.topic,
                message_id=msg_id,
                lasted_ms=lasted_ms,
                detail=detail,
            )
        ]


def _name(message: MessageExt) -> str:
    """Name a task as Celery's log does; other messages of Kombu have no name."""
    headers = loads(message.body).get("headers")
    if not isinstance(headers, dict) or "task" not in headers:
        return "a message"
    name = f"the task {headers['task']}[{headers.get('id')}]"
    return shortened(name.encode(errors="replace").decode(), _MAX_NAME_CHARS)

"""Python and Celery clients that await each send, for the rules of `calls.py`.

Unlike the workload's requests, they retry. Each body is sent twice, so that a broker that takes a
new call for a retry loses a message.
"""

import asyncio
import re
from collections.abc import Iterable, Iterator
from itertools import count

from ledgermq import ClientError, Producer
from ledgermq.local.chaos.auditing.calls import Call, CallLog
from ledgermq.local.chaos.auditing.traffic import Traffic
from ledgermq.remoting.message import parse_offset_msg_id

TOPIC, TASKS = "Calls", "tasks"
_KEYS = 4
# Longer than most faults, so that calls succeed by a retry.
_TIMEOUT_S = 15
_PAUSE_S = 0.02
# Celery wraps a task's argument.
_BODY = re.compile(rb"(python\d|relayed\d|key\d|celery)_\d+")


def _bodies(key: str) -> Iterator[str]:
    return (f"{key}_{number // 2}" for number in count())


async def send_keys(log: CallLog, name_servers: str, prefix: str = "python") -> None:
    """Send the messages of several keys through one producer, until cancelled."""

    async def send(key: str) -> None:
        for body in _bodies(key):
            position = None
            try:
                sent = await producer.send(TOPIC, body, key=key, timeout=_TIMEOUT_S)
                position = parse_offset_msg_id(sent.offset_msg_id).offset
            except ClientError:
                pass
            finally:
                log.calls.append(Call(key, body, position is not None, position))
            await asyncio.sleep(_PAUSE_S)

    async with Producer("calls", name_servers) as producer, asyncio.TaskGroup() as tasks:
        for number in range(_KEYS):
            tasks.create_task(send(f"{prefix}{number}"))


async def send_tasks(log: CallLog, name_servers: str) -> None:
    """Send one Celery task after the other, until cancelled."""
    # The extra test-unit lacks Celery, and unit tests import this module.
    from celery import Celery
    from kombu.exceptions import OperationalError

    import ledgermq.celery  # noqa: F401

    url = ";".join(f"ledgermq://{address}" for address in name_servers.split(";"))
    with Celery(broker=url, set_as_current=False) as app:
        for body in _bodies("celery"):
            is_acknowledged = False
            try:
                # Celery's own repeat after an error would be a new call.
                await asyncio.to_thread(app.send_task, "note", [body], queue=TASKS, retry=False)
                is_acknowledged = True
            except OperationalError, ClientError:
                pass
            finally:
                log.calls.append(Call("celery", body, is_acknowledged))
            await asyncio.sleep(_PAUSE_S)


def have_begun(log: CallLog) -> bool:
    """Whether Celery and each key, direct and relayed, have had a successful call."""
    return len({call.key for call in log.calls if call.is_acknowledged}) > 2 * _KEYS


def read_records(name_servers: str, topics: Iterable[str]) -> dict[int, str]:
    """Return the bodies in these topics by their position in the log."""
    with Traffic(name_servers, _TIMEOUT_S) as traffic:
        return {
            message.physical_offset: found[0].decode()
            for topic in topics
            for message in traffic.read_topic(topic)
            if (found := _BODY.search(message.body))
        }

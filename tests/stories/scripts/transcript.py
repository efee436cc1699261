"""The results of a script, without the names, ids and times that differ from run to run."""

import asyncio
import json
import os
import re
import sys
import time
import zlib
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from datetime import datetime, timedelta, timezone
from functools import partial
from typing import Any

import msgspec

import ledgermq
from ledgermq import MessageExt, sync
from tests.stories.model import Measurements
from tests.stories.programs import TIMEOUT_S, StepError

_ZONE = timezone(timedelta(hours=8))


def number(message: Any) -> int:
    """Each body is a JSON list that begins with the number of its message."""
    return int(json.loads(message.body)[0])


def fields(value: object, names: str) -> dict[str, Any]:
    return {name: getattr(value, name) for name in names.split()}


def to_datetime(time_s: float) -> datetime:
    return datetime.fromtimestamp(time_s, _ZONE)


class Transcript:
    """Adds to the measurements of a story.

    Attributes:
        ids: the `msg_id` with which each message was first seen.
        begins_s: the wall clock at the begin of each call, by its label.
    """

    def __init__(self, measurements: Measurements) -> None:
        self._measurements = measurements
        self.line = 0
        self.ids: dict[int, str] = {}
        self.begins_s: dict[int, float] = {}

    def add(self, name: str, value: object) -> None:
        text = json.dumps(msgspec.to_builtins(value, enc_hook=str, order="deterministic"))
        text = re.sub(rf'-{os.getpid()}|"', "", text)
        self._measurements[f"result of line {self.line}, {name}"] = text

    def add_time(self, kind: str, name: str, seconds: float) -> None:
        self._measurements[f"{kind} of line {self.line}, {name}"] = seconds

    @contextmanager
    def errors(self, name: str) -> Iterator[None]:
        """A refusal is a result too."""
        self.add(name, None)
        try:
            yield
        except (ledgermq.ClientError, StepError) as e:
            print(repr(e), file=sys.stderr)
            self.add(
                name, [type(e).__name__, *(getattr(e, n, 0) for n in ("code", "maybe_stored"))]
            )

    def moment(self, at: Any) -> Any:
        """Turn "ms:7" or "time:7" into the begin of call 7; other values stay."""
        unit, _, label = str(at).partition(":")
        if unit not in {"ms", "time"}:
            return at
        time_s = min((s for n, s in self.begins_s.items() if n >= int(label)), default=time.time())
        return int(time_s * 1000) if unit == "ms" else to_datetime(time_s)

    def is_first_id(self, n: int, msg_id: str) -> bool:
        return self.ids.setdefault(n, msg_id) == msg_id

    def view(self, message: MessageExt) -> list[object]:
        born_s = message.born_timestamp_ms / 1000
        return [
            number(message),
            *fields(message, "topic tag keys key priority flag reconsume_times").values(),
            {name: text for name, text in sorted(message.properties.items()) if name.islower()},
            zlib.crc32(message.body),
            self.is_first_id(number(message), message.msg_id),
            max((n for n, s in self.begins_s.items() if s <= born_s), default=None),
        ]


class _InThreads:
    """Gives a blocking client the methods of an async one."""

    def __init__(self, blocking: object) -> None:
        self._blocking = blocking

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._blocking, name)
        is_local = name in {"stats", "assigned", "subscribed", "begin", "__iter__"}
        return found if is_local else partial(asyncio.to_thread, found)


@asynccontextmanager
async def client(
    kind: str, *names: str, threads: bool = False, **options: Any
) -> AsyncIterator[Any]:
    made = getattr(sync if threads else ledgermq, kind)(*names, timeout=TIMEOUT_S, **options)
    made = _InThreads(made) if threads else made
    await made.start()
    try:
        yield made
    finally:
        await made.close()

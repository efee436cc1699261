"""Waits for the deliveries of a story, reads the cluster, and asks the model for its verdict."""

import asyncio
import json
import os
import signal
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Iterable
from typing import Any, NoReturn

from ledgermq import Admin, MessageQueue

from .model import LATE_S, Model, Outcome, Violation
from .programs import StepError, is_of_others, mqadmin, own, read_queues

# After the last wanted message, repeats get this long to arrive.
SETTLE_S = 2


def finish(*violations: Violation, **measurements: float | str) -> NoReturn:
    print(json.dumps(Outcome([*violations], measurements)), file=sys.__stdout__, flush=True)
    os.killpg(os.getpid(), signal.SIGKILL)  # also its programs, and handlers in threads
    raise SystemExit


async def _read(offsets: dict[MessageQueue, range]) -> Counter[str]:
    """Count the bodies in some queues."""
    return Counter(message.body.decode() for message in await read_queues(offsets))


class Judge:
    """Each violation ends the process.

    Attributes:
        old_letters: by consumer group, the dead letters that no longer stand for a message.
    """

    def __init__(self, model: Model, admin: Admin) -> None:
        self._model, self._story, self._admin = model, model.story, admin
        self.sending: list[asyncio.Task[None]] = []
        self.old_letters = defaultdict[str, Counter[str]](Counter)
        self.measurements: dict[str, Any] = dict.fromkeys(("refusals", "delay"), 0)

    async def drain(self) -> None:
        """Wait for all sends, and until the running members have handled their messages."""
        await asyncio.gather(*self.sending)
        model, before, late = self._model, None, list[Violation]()
        moved_s = read_s = begin_s = time.monotonic()
        while awaited := model.awaited():
            if (left := [model.unfinished(group) for group in awaited]) != before:
                before, moved_s = left, time.monotonic()
            elif time.monotonic() > max(moved_s, read_s) + SETTLE_S:
                read_s = time.monotonic()
                for group in awaited:
                    await self.read_failures(group)
                if (beyond_s := read_s - moved_s - model.delivery_bound_s) > 0:
                    late = [*model.judge_arrivals()]
                if late and beyond_s > LATE_S:
                    finish(*model.judge_log(await self._read_log()), *late)
            await asyncio.sleep(0.2)
        if late:
            finish(*(Violation("late", one.text) for one in late))
        self.measurements["delay"] = max(self.measurements["delay"], time.monotonic() - begin_s)

    async def await_stored(self) -> Counter[str]:
        """Return the bodies in all topics, once the delayed and transactional ones are there."""
        await asyncio.gather(*self.sending)
        model, end_s = self._model, time.monotonic() + self._model.delivery_bound_s
        while model.unstored(stored := await self._read_log()) and time.monotonic() < end_s:  # noqa: ASYNC110
            await asyncio.sleep(1)
        return stored

    async def judge(self) -> None:
        await self.drain()
        await asyncio.sleep(SETTLE_S)
        model, stored = self._model, await self.await_stored()
        found = [*model.judge_log(stored)]
        for group in self._story.groups:
            await self.read_failures(group)
            found += model.judge_group(group, stored)
            handled = Counter(model.progress[group].handled)
            self.measurements |= {
                f"received of {group}": len(handled),
                f"repeats of {group}": (handled - stored).total(),
                f"dead letters of {group}": len(model.progress[group].dead),
            }
        if found:
            finish(*found)

    async def _read_log(self) -> Counter[str]:
        return await self._read_topics(map(own, self._story.topics))

    async def read_all_retries(self, group: str) -> Counter[str]:
        names = await self._admin.topics()
        return await self._read_topics(
            n for n in names if n.split("_")[0] == f"%RETRY%{own(group)}"
        )

    async def _read_topics(self, names: Iterable[str]) -> Counter[str]:
        ends = [await self._admin.offsets(name) for name in names]
        return await _read({queue: range(end) for each in ends for queue, end in each.items()})

    async def read_failures(self, group: str) -> None:
        """Give the model the waiting retries and the dead letters of a consumer group."""
        progress, lags = self._model.progress[group], await self._admin.lag(own(group))
        retries = (one for one in lags if one.lag and one.queue.topic.startswith("%RETRY%"))
        progress.returned = await _read({q.queue: range(q.committed, q.end) for q in retries})
        letters = await self._admin.dead_letters(own(group), max=1000)
        bodies = Counter(letter.message.body.decode() for letter in letters)
        progress.dead = bodies - self.old_letters[group]

    async def check_backlog(self, group: str) -> None:
        """The lag of a consumer group without members includes all that it has not finished."""
        await self.read_failures(group)
        held = {one.body for one in self._model.sent if one.step.is_held}
        least = sum(n for body, n in self._model.unfinished(group).items() if body not in held)
        topics = self._story.groups[group].topics.split(",")
        queues = await self._admin.lag(own(group))
        if self._story.groups[group].start == "earliest":  # it need not have offsets
            queues += [q for t in topics for q in await self._admin.lag(own(group), own(t))]
        if (lag := sum({q.queue: q.lag for q in queues}.values())) < least:
            finish(Violation("lag", f"{group} has {least} unfinished messages, but a lag of {lag}"))

    async def ask_doctor(self) -> None:
        """All consumer groups have finished, so they must have no finding and no lag."""
        end_s = time.monotonic() + self._model.delivery_bound_s
        for group in self._story.groups:
            while problems := await self._lag(group) or await self._problems(group):
                if time.monotonic() > end_s:
                    finish(Violation("doctor", "; ".join(problems)))
                await asyncio.sleep(3)

    async def _lag(self, group: str) -> list[str]:
        if self._story.groups[group].tags != "*":  # its offset moves only when a held pull ends
            return []
        return [f"{q.queue} lags by {q.lag}" for q in await self._admin.lag(own(group)) if q.lag]

    async def _problems(self, group: str) -> list[str]:
        try:
            output = await mqadmin("doctor", "--json", "-g", own(group))
        except StepError as e:
            output = str(e)
        found = [f"{one['problem']} ({one['evidence']})" for one in json.loads(output)]
        found = [text for text in found if not is_of_others(text)]
        self.measurements[f"findings of {group}"] = len(found)
        return [text for text in found if not self._model.may_report(text)]

"""Plays the story in its argument, and prints its violations as JSON.

It runs in a process of its own, with the `ledgermq` of any release, and finds its cluster in the
environment. Each verb is a method of `Player`.
"""

import asyncio
import json
import os
import signal
import sys
import time
import traceback
from collections import Counter
from collections.abc import Awaitable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack
from subprocess import PIPE, STDOUT
from typing import NoReturn

from ledgermq import Admin, ClientError, MessageQueue, Reader

from .clients import TIMEOUT_S, Member, StepError, is_of_others, open_producer, own, produce
from .model import Model, Progress, Violation
from .story import KEYS, RAFT_DEPLOYMENTS, Step, parse

# After the last wanted message, repeats get this long to arrive.
_SETTLE_S = 2
_STEP_S = 180


async def command(module: str, *arguments: object) -> str:
    """Run the `main` of a module; raise `StepError` with its output if it fails."""
    argv = sys.executable, "-c", f"from {module} import main; exit(main())", *map(str, arguments)
    process = await asyncio.create_subprocess_exec(*argv, stdout=PIPE, stderr=STDOUT)
    output = (await process.communicate())[0].decode()
    if process.returncode:
        raise StepError(" ".join(output.split()))
    return output


async def mqadmin(*arguments: object) -> str:
    return await command("ledgermq.admin.mqadmin", *arguments)


async def ledgermq(*arguments: object) -> str:
    return await command("ledgermq.local.cli", *arguments)


async def read(offsets: dict[MessageQueue, range]) -> Counter[str]:
    """Count the bodies in some queues."""
    bodies = Counter[str]()
    async with Reader(timeout=TIMEOUT_S) as reader:
        for queue, wanted in offsets.items():
            offset = wanted.start
            while offset in wanted and (found := await reader.read(queue, offset)).messages:
                bodies.update(message.body.decode() for message in found.messages)
                offset = found.next_offset
    return bodies


def finish(*violations: Violation) -> NoReturn:
    print(json.dumps(violations), flush=True)
    os._exit(0)  # handlers may still run in threads


class Player:
    def __init__(self, start: Step, admin: Admin, stack: AsyncExitStack) -> None:
        self._model, self._admin, self._stack = Model(start), admin, stack
        self._story = self._model.story
        self._cluster = "-c", "RaftCluster" if start.name in RAFT_DEPLOYMENTS else "DefaultCluster"
        self._members: dict[str, tuple[Member, asyncio.Task[None]]] = {}
        self._sending: list[asyncio.Task[None]] = []

    async def play(self, steps: list[Step]) -> None:
        for step in steps:
            print(f"{time.time():.3f} STEP {step}", file=sys.stderr)
            assert self._story.add(step), f"no correct program takes the step `{step}` here"
            await self._begin(step, asyncio.wait_for(getattr(self, step.verb)(step), _STEP_S))
        await self._begin(Step("verdict"), self._judge())
        await self._begin(Step("doctor"), self._ask_doctor())

    def _begin(self, step: Step, work: Awaitable[None]) -> asyncio.Task[None]:
        """Start a part of a step; its error ends the story, unless the model excuses it."""

        async def watch() -> None:
            try:
                await work
            except* (ClientError, StepError, TimeoutError) as errors:
                traceback.print_exc()
                text, excuse = repr(errors.exceptions[0]), self._model.may_refuse(step)
                if not (excuse and excuse.words in text):
                    finish(Violation(f"{step.verb} fails", text))
                if step.verb == "replay":  # some of its names have been replayed
                    finish()
            except* Exception as errors:  # noqa: BLE001 - such as a name that an old release lacks
                traceback.print_exc()
                finish(Violation("error", repr(errors.exceptions[0])))

        return asyncio.create_task(watch())

    # --- programs -----------------------------------------------------------------------------

    async def join(self, step: Step) -> None:
        member = Member(step, self._model)
        self._members[step.name] = member, self._begin(step, member.run())
        await member.started.wait()
        group, since_s = self._story.groups[step.group], self._model.progress[step.group].since_s
        if step.handler != "idle" and group not in since_s:
            if step.kind in {"PullConsumer", "grpc"}:  # they subscribe just after their start
                await asyncio.sleep(_SETTLE_S)
            since_s[group] = time.monotonic()

    async def deploy(self, step: Step) -> None:
        """Replace each member in turn; both run for `seconds`."""
        if step.tags != "*":
            await self._set_attribute(step.name, "+filter.conflict=wait")
        for member in [m for m in self._story.members.values() if m.group == step.name]:
            old, running = self._members[member.name]
            await self.join(member)
            await asyncio.sleep(step.seconds)
            old.stopping.set()
            await running

    async def stop(self, step: Step) -> None:
        member, running = self._members.pop(step.name)
        member.stopping.set()
        await running

    async def send(self, step: Step) -> None:
        """Start producers together. With `seconds`, they continue during the next steps."""
        enter = self._stack.enter_async_context
        starts = (enter(open_producer(step)) for _ in range(step.producers))
        for name, send in zip("xyz", await asyncio.gather(*starts), strict=False):
            label = f"s{len(self._story.steps) - 1}{'' if step.equal else name}"
            self._sending.append(self._begin(step, produce(step, send, label, self._model)))
        if not step.seconds:
            await asyncio.gather(*self._sending[-step.producers :])

    async def pause(self, step: Step) -> None:
        await asyncio.sleep(step.seconds)

    async def drain(self, _: Step | None = None) -> None:
        """Wait for all sends, and until the running members have handled their messages."""
        await asyncio.gather(*self._sending)
        model, before, end_s = self._model, None, 0.0
        while awaited := model.awaited():
            if (left := [model.unfinished(group) for group in awaited]) != before:
                before, end_s = left, time.monotonic() + model.delivery_bound_s
            elif time.monotonic() > end_s:
                for group in awaited:
                    model.progress[group].returned = {*await self._read_retries(group)}
                if late := list(model.judge_arrivals()):
                    finish(*model.judge_log(await self._read_log()), *late)
            await asyncio.sleep(0.2)
        await asyncio.sleep(_SETTLE_S)

    # --- the operator -------------------------------------------------------------------------

    async def topic(self, step: Step) -> None:
        attributes = {"message.type": "LITE"} if step.lite else None
        await self._admin.create_topic(own(step.name), queues=step.queues, attributes=attributes)

    async def group(self, step: Step) -> None:
        """Name the subscription of a consumer group; only one by key needs a command."""
        if step.order == "key":
            await self._set_attribute(step.name, "+order.by=key")
        if step.start == "earliest":
            self._model.progress[step.name].since_s[step] = 0

    async def _set_attribute(self, group: str, change: str) -> None:
        await mqadmin("updateSubGroup", *self._cluster, "-g", own(group), "--attributes", change)

    async def resize(self, step: Step) -> None:
        await self._admin.create_topic(own(step.name), queues=step.queues)

    async def spread(self, step: Step) -> None:
        await mqadmin("spreadTopic", "-t", own(step.name), "-w", step.queues, "--ordered", "--yes")

    async def close(self, step: Step) -> None:
        """Make a topic read-only, let it drain, and open it again."""
        await asyncio.gather(*self._sending)
        await mqadmin("updateTopicPerm", *self._cluster, "-t", own(step.name), "-p", 4)
        await self.drain()
        await mqadmin("updateTopicPerm", *self._cluster, "-t", own(step.name), "-p", 6)

    async def replay(self, step: Step) -> None:
        """Let a consumer group that has caught up read everything again."""
        await self._judge()
        group = self._story.groups[step.name]
        self._model.progress[group.name] = Progress({group: 0})
        if group.order == "lite":
            member, _ = self._members[self._story.workers(group.name)[0].name]
            for key in KEYS:
                await member.call("subscribe", key, start="earliest")
        else:
            for topic in group.topics.split(","):
                await self._admin.reset(own(group.name), own(topic), "earliest")

    async def restart(self, step: Step) -> None:
        await ledgermq("restart", (await self._find(step.name))[0])

    async def kill(self, step: Step) -> None:
        """Kill a node while requests are in flight, and start it again after `seconds`."""
        node, pid = await self._find(step.name)
        os.kill(pid, signal.SIGSTOP)
        await asyncio.sleep(0.3)
        os.kill(pid, signal.SIGKILL)
        await asyncio.sleep(step.seconds)
        await ledgermq("restart", node)

    async def _find(self, role: str) -> tuple[str, int]:
        status = (await ledgermq("status")).replace("master", "leader")
        row = next(words for words in map(str.split, status.splitlines()) if role in words)
        return row[0], int(next(filter(str.isdigit, row)))

    # --- the verdict --------------------------------------------------------------------------

    async def _judge(self) -> None:
        await self.drain()
        model, end_s = self._model, time.monotonic() + self._model.delivery_bound_s
        # Delayed and transactional messages reach their topic later.
        stored = await self._read_log()
        while model.unstored(stored) and time.monotonic() < end_s:
            await asyncio.sleep(2)
            stored = await self._read_log()
        found = [one for group in self._story.groups for one in model.judge_group(group, stored)]
        if found := [*model.judge_log(stored), *found]:
            finish(*found)

    async def _read_log(self) -> Counter[str]:
        ends = [await self._admin.offsets(own(topic)) for topic in self._story.topics]
        return await read({queue: range(end) for each in ends for queue, end in each.items()})

    async def _read_retries(self, group: str) -> Counter[str]:
        lags = await self._admin.lag(own(group))
        retries = (one for one in lags if one.lag and one.queue.topic.startswith("%RETRY%"))
        return await read({one.queue: range(one.committed, one.end) for one in retries})

    async def _ask_doctor(self) -> None:
        end_s = time.monotonic() + self._model.delivery_bound_s
        well = [g for g in self._story.groups if self._story.workers(g)]
        well = [group for group in well if not self._model.unfinished(group)]
        while well:
            if not (problems := await self._problems(well[-1])):
                well.pop()
            elif time.monotonic() > end_s:
                finish(Violation("doctor", "; ".join(problems)))
            else:
                await asyncio.sleep(10)

    async def _problems(self, group: str) -> list[str]:
        try:
            output = await mqadmin("doctor", "--json", "-g", own(group))
        except StepError as e:
            output = str(e)
        found = (f"{one['problem']} ({one['evidence']})" for one in json.loads(output))
        return [text for text in found if not (is_of_others(text) or self._model.may_report(text))]


async def main() -> None:
    start, *steps = parse(sys.argv[1])
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(64))
    async with Admin(timeout=TIMEOUT_S) as admin, AsyncExitStack() as stack:
        await Player(start, admin, stack).play(steps)
        finish()


if __name__ == "__main__":
    asyncio.run(main())

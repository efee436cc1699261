"""Plays the story in its argument, and prints its `Outcome` as JSON.

It runs in a process of its own, with the `ledgermq` of any release, and finds its cluster in the
environment. Each verb is a method of `Player`.
"""

import asyncio
import os
import re
import signal
import sys
import time
import traceback
from collections.abc import Awaitable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack
from datetime import UTC, datetime
from typing import Any

from ledgermq import Admin, ClientError, Consumer, Producer, PullConsumer, Reader

from .judge import SETTLE_S, Judge, finish
from .members import Member, subscription
from .model import Event, Model, Progress, Violation
from .producers import open_producer, produce
from .programs import (
    TIMEOUT_S,
    StepError,
    cluster,
    expect,
    ledgermq,
    meet,
    mqadmin,
    once_in_round,
    own,
)
from .scripts.calls import Script
from .story import FAULTS, JAVA, KEYS, POLLING, Step, parse

_STEP_S = 240
# A name server that has restarted has no routes until the brokers return, each within a second.
_REGISTRATION_S = 4


class Player:
    def __init__(self, start: Step, admin: Admin, stack: AsyncExitStack) -> None:
        self._model, self._admin, self._stack = Model(start), admin, stack
        self._story, self._judge = self._model.story, Judge(self._model, admin)
        self._cluster = "-c", cluster()
        self._members: dict[str, tuple[Member, asyncio.Task[None]]] = {}
        self._sending = self._judge.sending
        # The database of the transactions.
        self._rows: set[str] = set()
        self._before_replay = Progress()
        self._script_calls = Script(admin, self._judge.measurements)

    async def play(self, steps: list[Step]) -> None:
        for step in steps:
            if step.verb in (*FAULTS, "meet"):
                await meet(step.verb in FAULTS)
            assert await self._take(step), f"no correct program takes the step `{step}` here"
        if not self._story.topics:
            finish(**self._judge.measurements)
        # At the end, nothing is down, and each consumer group has only members that read retries.
        polling = [m.name for m in self._story.members.values() if m.kind in POLLING]
        for step in Step("drain"), Step("heal"), *(Step("stop", name) for name in polling):
            await self._take(step)
        for name, group in self._story.groups.items():
            if not self._story.workers(name):
                kind = "SimpleConsumer" if group.order in {"key", "lite"} else "Consumer"
                await self._take(Step("join", f"last-{name}", group=name, kind=kind))
        await self._begin(Step("verdict"), self._judge.judge())
        await self._begin(Step("doctor"), self._judge.ask_doctor())
        finish(**self._judge.measurements)

    async def _take(self, step: Step) -> bool:
        before = self._story.members.copy()
        if not self._story.add(step):
            return False
        print(f"{time.time():.3f} STEP {step}", file=sys.stderr)
        event = Event(step, time.monotonic(), members=(before | self._story.members).values())
        self._model.events.append(event)
        await self._begin(step, asyncio.wait_for(getattr(self, step.verb)(step), _STEP_S))
        event.end_s = time.monotonic()
        return True

    def _begin(self, step: Step, work: Awaitable[None]) -> asyncio.Task[None]:
        """Start a part of a step; its error ends the story, unless the model excuses it."""

        async def watch() -> None:
            try:
                await work
            except* (ClientError, StepError, TimeoutError) as errors:
                traceback.print_exc()
                text, excuse = repr(errors.exceptions[0]), self._model.may_refuse(step)
                if not (excuse and excuse.words in text):
                    is_slow = re.search("Timeout|no response for", text)
                    finish(Violation("no response" if is_slow else f"{step.verb} fails", text))
                self._judge.measurements["refusals"] += 1
                if step.verb == "replay":  # some of its names have been replayed
                    self._model.progress[step.name] = self._before_replay
                    self._before_replay.left_over.update(self._before_replay.handled)
            except* Exception as errors:  # noqa: BLE001 - such as a name that an old release lacks
                traceback.print_exc()
                finish(Violation("error", repr(errors.exceptions[0])))

        return asyncio.create_task(watch())

    # --- programs -----------------------------------------------------------------------------

    async def call(self, step: Step) -> None:
        await self._script_calls.take(step, len(self._story.steps))

    async def join(self, step: Step) -> None:
        group, progress = self._story.groups[step.group], self._model.progress[step.group]
        if self._story.members_of(step.group) == [step] and step.name not in self._members:
            await self._judge.check_backlog(step.group)
        self._starts(group)
        if step.kind in {"grpc", *JAVA}:  # they start a young queue at its first message
            progress.not_before_s = 0
        member = Member(step, self._model)
        self._members[step.name] = member, self._begin(step, member.run())
        await member.started.wait()
        if step.handler != "idle" and group not in progress.since_s:
            if step.kind in {"PullConsumer", "grpc", *JAVA}:  # they subscribe after their start
                await asyncio.sleep(SETTLE_S)
            progress.since_s[group] = time.monotonic()

    def _starts(self, group: Step) -> None:
        if group.start == "latest" and self._model.progress[group.name].not_before_s < 0:
            self._model.progress[group.name].not_before_s = time.monotonic()

    async def open(self, step: Step) -> None:
        """Create a consumer group as a setup script does."""
        self._starts(group := self._story.groups[step.name])
        is_default = group.default and group.start == "latest"
        script = (
            PullConsumer(**subscription(group)) if is_default else self._script(group, group.start)
        )
        async with script:
            await asyncio.sleep(SETTLE_S)
            self._model.progress[step.name].since_s.setdefault(group, time.monotonic())

    def _script(self, group: Step, start: Any) -> PullConsumer:
        return PullConsumer(**subscription(group), start=start)

    async def peek(self, step: Step) -> None:
        """Look at the oldest messages, and commit nothing."""
        async with self._script(self._story.groups[step.name], "earliest") as script:
            await script.poll()
            for queue in script.assigned()[:2]:
                expect("a known queue", queue in await script.queues(queue.topic), True)
                first, end = await script.min_offset(queue), await script.max_offset(queue)
                expect("an offset in the queue", (await script.committed(queue) or 0) <= end, True)
                found = (await script.read(queue, first, max=1)).messages[: end - first]
                expect("the first offset", [m.queue_offset for m in found], [first][: end - first])

    async def crash(self, step: Step) -> None:
        await asyncio.sleep(1)
        self._members[step.name][0].is_killed = True
        await self.stop(step)

    async def outage(self, step: Step) -> None:
        """A dependency of all messages is down."""
        self._model.outage = step.name
        await asyncio.sleep(step.seconds)
        self._model.outage = ""

    async def heal(self, _: Step) -> None:
        await asyncio.gather(*self._sending)
        self._repair("down")

    def _repair(self, fate: str) -> None:
        self._model.fates = {body: f for body, f in self._model.fates.items() if f != fate}

    async def ask(self, _: Step) -> None:
        await self._admin.create_topic(name := own("T0"), queues=1)
        async with Producer("shop") as producer, Consumer(own("g0"), name) as consumer:
            echo = asyncio.create_task(consumer.run(lambda m: m.reply(m.body.upper())))
            expect("the reply", (await producer.request(name, "hi", timeout=TIMEOUT_S)).body, b"HI")
        await echo

    async def deploy(self, step: Step) -> None:
        """Replace each member in turn; both run for `seconds`."""
        if step.tags != "*":
            await self._set_attribute(step.name, "+filter.conflict=wait")
        if step.via == "drop":
            self._model.progress[step.name].narrow(self._story.groups[step.name].tags)
        for member in self._story.members_of(step.name):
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
        starts = (enter(open_producer(step, self._rows)) for _ in range(step.producers))
        for name, send in zip("xyz", await asyncio.gather(*starts), strict=False):
            label = f"s{len(self._story.steps) - 1}{'' if step.equal else name}"
            self._sending.append(self._begin(step, produce(step, send, label, self._model)))
        if not step.seconds:
            await asyncio.gather(*self._sending[-step.producers :])

    async def pause(self, step: Step) -> None:
        await asyncio.sleep(step.seconds)

    async def drain(self, _: Step) -> None:
        await self._judge.drain()
        await asyncio.sleep(SETTLE_S)

    # --- the operator -------------------------------------------------------------------------

    async def topic(self, step: Step) -> None:
        attributes = {"message.type": "LITE"} if step.lite else None
        await self._admin.create_topic(own(step.name), queues=step.queues, attributes=attributes)

    async def group(self, step: Step) -> None:
        """Name the subscription of a consumer group; only one by key needs a command."""
        if step.via == "admin":
            await self._admin.create_group(own(step.name), max_retries=16)
        if step.order == "key":
            await self._set_attribute(step.name, "+order.by=key")
        if step.start == "earliest":
            self._model.progress[step.name].since_s[step] = 0

    async def _set_attribute(self, group: str, change: str) -> None:
        await mqadmin("updateSubGroup", *self._cluster, "-g", own(group), "--attributes", change)

    async def resize(self, step: Step) -> None:
        if step.via == "mqadmin":
            queues = "-r", step.queues, "-w", step.queues
            await mqadmin("updateTopic", *self._cluster, "-t", own(step.name), *queues)
        else:
            await self._admin.create_topic(own(step.name), queues=step.queues)

    async def declare(self, step: Step) -> None:
        """Create an existing topic, as a program does at each start."""
        before = await self._admin.settings(name := own(step.name))
        if step.via == "mqadmin":
            await mqadmin("updateTopic", *self._cluster, "-t", name)
        else:
            await self._admin.create_topic(name)
        expect("the topic", await self._admin.settings(name), before)

    async def spread(self, step: Step) -> None:
        await mqadmin("spreadTopic", "-t", own(step.name), "-w", step.queues, "--ordered", "--yes")

    async def close(self, step: Step) -> None:
        """Make a topic read-only, let it drain, and open it again."""
        await asyncio.gather(*self._sending)
        await mqadmin("updateTopicPerm", *self._cluster, "-t", own(step.name), "-p", 4)
        await self.drain(step)
        await mqadmin("updateTopicPerm", *self._cluster, "-t", own(step.name), "-p", 6)

    async def recreate(self, step: Step) -> None:
        """Delete a topic, and create it again."""
        await self._judge.judge()
        model = self._model
        model.removed |= {one.body for one in model.sent if one.step.name == step.name}
        model.sent = [one for one in model.sent if one.step.name != step.name]
        if step.via == "mqadmin":
            await mqadmin("deleteTopic", *self._cluster, "-t", own(step.name))
        else:
            await self._admin.delete_topic(own(step.name))
        await self.topic(self._story.topics[step.name])

    async def suspend(self, step: Step) -> None:
        for value in "false", "true":
            await mqadmin("updateSubGroup", *self._cluster, "-g", own(step.name), "-s", value)

    async def redeliver(self, step: Step) -> None:
        """Repair the handlers of bad messages, and give a consumer group its dead letters."""
        await self._judge.judge()
        self._repair("bad")
        name, progress = own(step.name), self._model.progress[step.name]
        progress.left_over += self._judge.old_letters[step.name]
        if step.via == "each":
            await self._admin.redeliver(await self._admin.dead_letters(name, max=1000))
        elif step.via == "mqadmin":
            await mqadmin("replayDeadLetters", "-g", name)
        else:
            await self._admin.replay_dead_letters(name)
            expect("a second replay", await self._admin.replay_dead_letters(name), 0)
        self._judge.old_letters[step.name] += progress.dead
        progress.dead.clear()

    async def _begin_again(self, name: str) -> Progress:
        """Judge a consumer group before its offsets move. Its retries stay."""
        await self._judge.judge()
        old, group = self._model.progress[name], self._story.groups[name]
        self._judge.old_letters[name] += old.dead
        left_over = old.left_over + old.returned
        if self._model.took("crash") or self._model.took("send", fate="down"):  # they are leased
            left_over.update(one.body for one in self._model.sent if group.wants(one.step))
        self._before_replay = old
        self._model.progress[name] = Progress(left_over=left_over, failed=old.failed)
        return self._model.progress[name]

    async def replay(self, step: Step) -> None:
        """Let a running consumer group that has caught up read everything again."""
        group, worker = self._story.groups[step.name], self._story.workers(step.name)[0]
        progress, (member, _) = await self._begin_again(step.name), self._members[worker.name]
        progress.since_s[group] = progress.not_before_s = 0
        if group.order == "lite":
            for key in KEYS:
                await member.call("subscribe", key, start="earliest")
            await member.call("subscribe", "unused")
            await member.call("unsubscribe", "unused")
            expect("the keys", member.consumer.subscribed(), {*KEYS})
        elif step.via == "seek" and hasattr(member.consumer, "seek"):
            await member.call("seek", "earliest")
        else:
            await self._move(group, step.via, "earliest")

    async def reset(self, step: Step) -> None:
        """Move a consumer group without members to one end of its topics."""
        group, progress = self._story.groups[step.name], await self._begin_again(step.name)
        await self._admin.create_group(own(step.name))
        progress.not_before_s = time.monotonic() * (step.start == "latest")
        progress.since_s[group], progress.moved = progress.not_before_s, group.topics.split(",")
        await self._move(group, step.via, step.start)

    async def rewind(self, step: Step) -> None:
        """Go back to this moment, which skips nothing."""
        name, now = own(step.name), datetime.now(UTC)
        if self._model.took("join", group=step.name) and not self._model.took("delete"):
            for topic in self._story.groups[step.name].topics.split(","):
                await self._admin.reset(name, own(topic), now, skip=False)

    async def _move(self, group: Step, via: str, to: Any) -> None:
        name, time_ms = own(group.name), time.time_ns() // 10**6 * (to == "latest")
        if via == "commit":
            async with self._script(group, group.start) as script:
                for queue in script.assigned():
                    await script.seek(queue, to)
                await script.commit()
            return
        for topic in map(own, group.topics.split(",")):
            if via == "clone":
                await self._admin.create_group(source := own("g00"))
                await self._admin.reset(source, topic, to)
                await mqadmin("cloneGroupOffset", "-s", source, "-d", name, "-t", topic)
            elif via == "mqadmin":
                words = ["skipAccumulatedMessage"] if time_ms else ["resetOffsetByTime", "-s", "0"]
                await mqadmin(*words, "-g", name, "-t", topic)
            else:
                moment = datetime.fromtimestamp(max(time_ms / 1000, 1e9), UTC)
                await self._admin.reset(name, topic, moment if via == "time" else to)

    async def delete(self, step: Step) -> None:
        """Delete a consumer group; the next members use its name again."""
        progress = await self._begin_again(step.name)
        if step.via == "mqadmin":
            await mqadmin("deleteSubGroup", *self._cluster, "-g", own(step.name), "-r", "true")
            self._judge.old_letters.pop(step.name)
        else:
            await self._admin.delete_group(own(step.name))
        # The new group reads the retry topics that have stayed.
        progress.left_over += await self._judge.read_all_retries(step.name)
        await self.group(self._story.groups[step.name])

    async def look(self, _: Step) -> None:
        """Read what tools show."""
        admin = self._admin
        async with Reader(timeout=TIMEOUT_S) as reader:
            for topic in map(own, self._story.topics):
                ends = await admin.offsets(topic)
                expect("the topic's presence", topic in await admin.topics(), True)
                expect("the queues", {*await reader.queues(topic)}, {*ends})
                expect("the brokers", {*await admin.settings(topic)}, {q.broker_name for q in ends})
                queue = max(ends, key=ends.__getitem__)
                expect("the first offset", await reader.min_offset(queue), 0)
                expect("a growing end", await reader.max_offset(queue) >= ends[queue], True)
                for message in (await reader.read(queue, 0, max=1)).messages:
                    found = await admin.message(message.offset_msg_id)
                    expect("the body", found and found.body, message.body)
        for group in map(own, filter(self._story.workers, self._story.groups)):
            if await admin.members(group) and (await admin.health(group)).members:
                expect("the group's presence", group in await admin.groups(), True)
                expect("the group's report", group in await admin.health_of_all(), True)

    async def meet(self, _: Step) -> None:
        """All stories of the round are here, so its fault follows their next steps closely."""

    async def restart(self, step: Step) -> None:
        await once_in_round(f"fault{len(self._model.took(*FAULTS))}", lambda: self._fault(step))

    async def kill(self, step: Step) -> None:
        """Kill a node while requests are in flight, and start it again after `seconds`."""
        await self.restart(step)

    async def _fault(self, step: Step) -> None:
        node, pid = await self._find(step.name)
        if step.verb == "kill":
            os.kill(pid, signal.SIGSTOP)
            await asyncio.sleep(0.3)
            os.kill(pid, signal.SIGKILL)
            await asyncio.sleep(step.seconds)
        await ledgermq("restart", node)
        await asyncio.sleep(_REGISTRATION_S * (step.name == "namesrv"))

    async def _find(self, role: str) -> tuple[str, int]:
        status = (await ledgermq("status")).replace("master", "leader")
        row = next(words for words in map(str.split, status.splitlines()) if role in words)
        return row[0], int(next(filter(str.isdigit, row)))


async def main() -> None:
    start, *steps = parse(sys.argv[1])
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(64))
    async with Admin(timeout=TIMEOUT_S) as admin, AsyncExitStack() as stack:
        await Player(start, admin, stack).play(steps)


if __name__ == "__main__":
    asyncio.run(main())

"""Makes the calls of a script. Each is a method of `Script`, and takes the step's arguments."""

import asyncio
import json
import re
import time
from collections import defaultdict
from contextlib import suppress
from typing import Any

import ledgermq
from ledgermq import Admin, MessageExt
from tests.stories.model import Measurements
from tests.stories.programs import cluster, mqadmin, own, read_queues
from tests.stories.story import WITH_HANDLER, Step

from . import limits, sends
from .other_workers import OtherWorker, call_grpc
from .transcript import Transcript, client, fields, number
from .worker import ACROSS_FAULT_S, FAR_S, FOREVER_S, QUIET_S, Worker, lane_of

# They can give running workers messages.
_FEEDING = ("send", "arrive", "work", "redeliver", "skip", "subscribe")
_READING = ("read", "offsets", "letters", "query", "health")
_ASIDES = ("user", "request", "limits", "begin", "end")
_DELAYS = ("delay", "timedelta", "deliver_at", "delay_level")
_LEASE_S, _FIRST_CHECK_S = 3, 15
# Keys of mqadmin's JSON whose values differ from run to run.
_VOLATILE = re.compile(r"(?i)time(?!s$)|addr|host|tps|msg_?id|commit_?log|physical|^version|last")


class Script:
    def __init__(self, admin: Admin, measurements: Measurements) -> None:
        self._admin, self._out = admin, Transcript(measurements)
        self._workers: dict[str, Worker | OtherWorker] = {}
        self._groups: set[str] = set()
        # Until the call `arrive`: when the delays across the fault end.
        self._due_s = 0.0
        self._undecided: list[asyncio.Task[None]] = []
        self._is_ending = asyncio.Event()

    async def take(self, step: Step, line: int) -> None:
        """Make a call, let the workers finish, and read the lag of the other consumer groups."""
        out, arguments = self._out, json.loads(step.arguments)
        out.line, group = line, arguments.get("group")
        if step.name == "work" or step.name not in (*_FEEDING, *_READING, *_ASIDES, "seek"):
            for name in [name for name in self._workers if group in {name, None}]:
                await self._workers.pop(name).stop()
                await asyncio.sleep(0.5)  # for the messages that it has returned
                await self._add_lag(name, "before")
        await asyncio.sleep(0.01)
        out.begins_s[step.label] = begin_s = time.time()
        await asyncio.sleep(0.01)
        with out.errors("error"):
            await getattr(self, step.name)(**arguments)
        if step.name in _FEEDING and not self._due_s:
            await asyncio.gather(*(worker.settle(self._ping) for worker in self._workers.values()))
        out.add_time("duration", step.name, time.time() - begin_s)
        self._groups |= {group} - {None}
        if step.name not in (*_READING, *_ASIDES):
            for name in sorted(self._groups - self._workers.keys()):
                await self._add_lag(name, "after")

    async def _ping(self) -> None:
        await self._admin.members(own("g0"))

    async def _add_lag(self, group: str, when: str) -> None:
        with self._out.errors(name := f"lag of {group} {when}"):
            self._out.add(name, sum(one.lag for one in await self._admin.lag(own(group))))

    async def rest(self, group: str = "") -> None:
        """Only stop the worker of a consumer group, or all."""

    # --- messages -----------------------------------------------------------------------------

    async def send(
        self,
        topic: str,
        via: str,
        numbers: list[int],
        size: int = 0,
        producer: Any = (),
        **options: Any,
    ) -> None:
        """Send the messages in the range `numbers`, and wait until they are in their topic."""
        values = [[n, "订单 " * (size // 13)] for n in range(*numbers)]
        before, delay_s = (
            await self._admin.offsets(own(topic)),
            sum(options.get(n, 0) for n in _DELAYS),
        )
        if via == "mqadmin":
            await sends.send_with_mqadmin(min(before), values)
        elif "grpc" in producer:
            await call_grpc("send", self._out, own(topic), via, values, options)
        else:
            await sends.send(self._out, own(topic), via, values, dict(producer), options)
        if delay_s >= ACROSS_FAULT_S:
            self._due_s = time.monotonic() + delay_s
            return
        is_dropped = via in {"recall", "rollback", "denied"}
        end_s = time.monotonic() + delay_s + (1 if is_dropped else 8)
        while True:
            after = await self._admin.offsets(own(topic))
            if (
                sum(after.values()) - sum(before.values()) >= len(values)
                or time.monotonic() > end_s
            ):
                break
            await asyncio.sleep(0.5)
        stored = await read_queues({q: range(before.get(q, 0), end) for q, end in after.items()})
        self._out.add("stored", [(m.queue_id, m.queue_offset, self._out.view(m)) for m in stored])
        for message in stored[-1:]:
            waited_ms = message.store_timestamp_ms - message.born_timestamp_ms
            if via != "checked":
                self._out.add_time("pause", "delivery", waited_ms / 1000)
            found = await self._admin.message(message.offset_msg_id)
            self._out.add("by id", found and self._out.view(found))

    async def begin(self, threads: bool) -> None:
        """Open transactions until `end`. Their own topic keeps their times out of the results."""
        await self._admin.create_topic(topic := own("T9"), queues=1)
        undecided = sends.send_undecided(topic, asked := asyncio.Event(), threads=threads)
        works = undecided, sends.send_slowly(topic, self._is_ending)
        self._undecided += map(asyncio.create_task, works)
        with suppress(TimeoutError):  # `end` shows the result; the calls before it must still count
            await asyncio.wait_for(asked.wait(), _FIRST_CHECK_S)

    async def end(self) -> None:
        self._is_ending.set()
        await asyncio.gather(*self._undecided)
        ends = await self._admin.offsets(own("T9"))
        stored = await read_queues({queue: range(end) for queue, end in ends.items()})
        self._out.add("stored", sorted(map(self._out.view, stored), key=str))

    async def arrive(self, topic: str) -> None:
        """Wait for the messages whose delay has spanned the fault, and read the whole topic."""
        await asyncio.sleep(max(0, self._due_s - time.monotonic()) + 3)
        self._due_s = 0
        ends = await self._admin.offsets(own(topic))
        stored = await read_queues({queue: range(end) for queue, end in ends.items()})
        self._out.add("stored", [(m.queue_id, m.queue_offset, self._out.view(m)) for m in stored])
        waits_s = ((m.store_timestamp_ms - m.born_timestamp_ms) / 1000 for m in stored)
        self._out.add("delayed", sum(seconds > ACROSS_FAULT_S - 1 for seconds in waits_s))

    async def read(self, topic: str, threads: bool, reads: list[dict[str, Any]]) -> None:
        """Read the longest queue; offsets are shares of its length."""
        ends = await self._admin.offsets(own(topic))
        queue = max(sorted(ends), key=ends.__getitem__)
        async with client("Reader", threads=threads) as reader:
            self._out.add("queues", sorted(await reader.queues(own(topic))))
            self._out.add("ends", [await reader.min_offset(queue), await reader.max_offset(queue)])
            for one in reads:
                with self._out.errors(name := str(one)):
                    got = await reader.read(queue, int(one.pop("offset") * ends[queue]), **one)
                    rest = fields(got, "next_offset moved min_offset max_offset")
                    self._out.add(name, [[*map(number, got.messages)], rest])

    async def offsets(self, topic: str, moments: list[str]) -> None:
        for at in moments:
            found = await self._admin.offsets(own(topic), self._out.moment(at))
            self._out.add(at, sorted(found.items()))

    async def request(self, size: int, producer: Any, **options: Any) -> None:
        async def answer(message: MessageExt) -> None:
            self._out.add("question", self._out.view(message))
            await message.reply(message.body.upper())

        await self._admin.create_topic(topic := own("T0"), queues=2)
        async with (
            client("Producer", "shop", **producer) as asking,
            client("Consumer", own("g0"), topic) as consumer,
        ):
            echo = asyncio.create_task(consumer.run(answer))
            body = json.dumps([-1, "x" * size])
            reply = await asking.request(topic, body, **sends.labels(2), **options, timeout=10)
            self._out.add("reply", reply.body.decode() == body.upper())
        await echo

    async def limits(self, producer: Any, sends: list[dict[str, Any]]) -> None:
        async with client("Producer", "shop", **producer) as sender:
            for n, arguments in enumerate(sends):
                with self._out.errors(f"send {n}"):
                    self._out.add(f"send {n}", await limits.send(sender, self._admin, **arguments))

    # --- consumers ----------------------------------------------------------------------------

    def _consumer(self, group: str, topics: dict[str, str], **options: Any) -> dict[str, Any]:
        if "start" in options:
            options["start"] = self._out.moment(options["start"])
        return {"group": own(group), "topics": {own(t): f for t, f in topics.items()}, **options}

    async def work(self, kind: str, handler: dict[str, Any], **options: Any) -> None:
        make = Worker if kind in {*WITH_HANDLER, "loop"} else OtherWorker
        worker = make(self._out, options["group"], **handler)
        await worker.start(kind, self._consumer(**options))
        self._workers[worker.group] = worker

    async def seek(self, group: str, topic: str, to: str, via: str) -> None:
        """Move a consumer group while its worker runs; the next send shows the result."""
        consumer: Any = group in self._workers and self._workers[group].consumer
        if via == "member" and hasattr(consumer, "seek"):
            await consumer.seek(self._out.moment(to))
        else:
            await self.reset(group, topic, to)
        await asyncio.sleep(QUIET_S)

    async def subscribe(self, group: str, key: str, drop: str, **options: Any) -> None:
        if (worker := self._workers.get(group)) and worker.consumer:
            await worker.consumer.unsubscribe(drop)
            await worker.consumer.subscribe(
                key, **{n: self._out.moment(v) for n, v in options.items()}
            )
            self._out.add("keys", worker.consumer.subscribed())

    async def receive(self, bad: list[int], then: str, most: int, **options: Any) -> None:
        """Take all messages, and acknowledge the good ones. The bad ones stay leased until then."""
        out, kept, got = self._out, list[MessageExt](), list[MessageExt]()
        async with client("SimpleConsumer", **self._consumer(**options)) as consumer:
            while found := await consumer.receive(max=most, timeout=QUIET_S, invisible=FOREVER_S):
                got += found[:most]
                kept += (m for m in found if number(m) in bad)
                await consumer.ack(*(m for m in found if number(m) not in bad))
            await self._add_lag(options["group"], "with leases")
            if kept and then != "keep":
                await self._give_back(consumer, kept, then)
            out.add("stats", fields(consumer.stats, "delivered acknowledged retried"))
        out.add("received", sorted(map(out.view, got), key=str))
        lanes = defaultdict[str, list[object]](list)
        for message in got:
            if lane := lane_of(message, options, out):
                lanes[lane].append(number(message))
            elif message.priority is not None and not options.get("sql"):
                lanes[message.broker_name].append(message.priority)
        out.add("order", dict(lanes))

    async def _give_back(self, consumer: Any, kept: list[MessageExt], then: str) -> None:
        for message in kept:
            special = {"now": 0, "far": FAR_S - number(message) % 7}
            seconds = special.get(then.rsplit(maxsplit=1)[-1], _LEASE_S)
            await consumer.change_invisible(message, seconds, failed=then.startswith("fail"))
        if then.endswith("ack"):
            await consumer.ack(*kept)
        elif then.endswith("expire"):
            for attempt in range(2):  # the second lease is that of `receive`
                begin_s = time.monotonic()
                found = await consumer.receive(max=1, timeout=2 * _LEASE_S, invisible=_LEASE_S)
                self._out.add(f"return {attempt}", [*map(self._out.view, found)])
                self._out.add_time("lease", f"return {attempt}", time.monotonic() - begin_s)
        await asyncio.sleep(min(seconds, _LEASE_S) + QUIET_S)

    async def grpc(self, bad: list[int], times: int, **options: Any) -> None:
        await call_grpc("receive", self._out, self._consumer(**options), bad, times)

    async def poll(self, actions: list[Any], most: int, **options: Any) -> None:
        """An action is "poll", "commit", a place for each queue, or one in a list for the group."""
        async with client("PullConsumer", **self._consumer(**options)) as consumer:
            self._out.add("queues", queues := sorted(consumer.assigned()))
            for n, action in enumerate(actions):
                if action == "poll":
                    got = []
                    while found := await consumer.poll(max=most, timeout=QUIET_S):
                        got += found[:most]
                    got.sort(key=lambda m: (m.topic, m.broker_name, m.queue_id))
                    self._out.add(f"poll {n}", [*map(self._out.view, got)])
                elif action == "commit":
                    await consumer.commit()
                    self._out.add(f"commit {n}", [await consumer.committed(q) for q in queues])
                elif isinstance(action, list):
                    await consumer.seek(self._out.moment(*action))
                else:
                    for queue in queues:
                        to = self._out.moment(action)
                        if isinstance(to, float):
                            to = int(to * await consumer.max_offset(queue))
                        elif to == "committed":
                            to = await consumer.committed(queue) or 0
                        await consumer.seek(queue, to)
            await asyncio.sleep(1)

    # --- the operator -------------------------------------------------------------------------

    async def topic(self, topic: str, anew: bool = False, **options: Any) -> None:
        if anew:
            await self._admin.delete_topic(own(topic))
            self._out.add("listed", own(topic) in await self._admin.topics())
        await self._admin.create_topic(own(topic), **options)
        await asyncio.sleep(1)  # for the registration of each broker group
        settings = await self._admin.settings(own(topic))
        names = "queues read_queues writable readable attributes"
        self._out.add("settings", {broker: fields(one, names) for broker, one in settings.items()})

    async def group(self, group: str, anew: bool = False, **options: Any) -> None:
        if anew:
            await self._admin.delete_group(own(group))
            self._out.add("listed", own(group) in await self._admin.groups())
            # Its retries include messages that a worker has returned by chance.
            for name in await self._admin.topics():
                if name.startswith(f"%RETRY%{own(group)}"):
                    await self._admin.delete_topic(name)
        await self._admin.create_group(own(group), **options)
        await self.query(f"getConsumerConfig -g {group}")

    async def reset(self, group: str, topic: str, to: str, **options: Any) -> None:
        moved = await self._admin.reset(own(group), own(topic), self._out.moment(to), **options)
        self._out.add("offsets", sorted(moved.items()))

    async def letters(self, group: str, **options: Any) -> list[ledgermq.DeadLetter]:
        options = {name: self._out.moment(value) for name, value in options.items()}
        found = await self._admin.dead_letters(own(group), **options)
        views = [
            (self._out.view(x.message), fields(x, "topic group attempts error")) for x in found
        ]
        self._out.add("letters", sorted(views, key=str))
        newest = await self._admin.dead_letters(own(group), max=2, **options)
        times = sorted((letter.stored_at for letter in found), reverse=True)
        self._out.add("newest first", [letter.stored_at for letter in newest] == times[:2])
        return found

    async def redeliver(self, group: str, replays: bool) -> None:
        found = await self.letters(group)
        if replays:
            self._out.add("count", await self._admin.replay_dead_letters(own(group)))
        else:
            self._out.add("count", len(await self._admin.redeliver(found)))

    async def skip(self, group: str, via: str) -> None:
        """Skip a stuck key; the same call must then skip nothing more."""
        keys = [one for one in await self._admin.stuck_keys(own(group)) if one.failures]
        keys.sort(key=lambda one: (one.queue, one.offset))
        self._out.add("keys", [fields(k, "key queue offset waiting failures error") for k in keys])
        for one in keys[:1] * (via == "mqadmin"):
            await mqadmin("skipKey", "-g", own(group), "-t", one.topic, "-k", one.key, "--yes")
        for one in keys[:1] * 2:
            skipped = await self._admin.skip_key(own(group), one.topic, one.key, offset=one.offset)
            self._out.add("skipped", skipped == one.message_id)

    async def health(self, group: str) -> None:
        await asyncio.sleep(8)  # for a commit, and for the leader's next check
        members = await self._admin.members(own(group))
        self._out.add("members", [fields(one, "language topics") for one in members])
        report = await self._admin.health(own(group))
        self._out.add("report", fields(report, "members lag max_wait"))
        self._out.add("findings", sorted({str((x.kind, x.queues)) for x in report.findings}))

    async def change(self, words: str) -> str:
        """Run `mqadmin`; "id:7" is the id of a message."""
        broker = "RaftNode00" if cluster() == "RaftCluster" else "broker-a"
        names = {"CLUSTER": cluster(), "BROKER": broker} | {
            f"id:{n}": v for n, v in self._out.ids.items()
        }
        words = re.sub(r"\b[Tg]\d\b", lambda found: own(found[0]), words)
        return await mqadmin(*(names.get(w) or self._out.moment(w) for w in words.split()))

    async def query(self, words: str) -> None:
        text = await self.change(f"{words} --json")
        if "Msg" in words or "Message" in words:
            self._out.add("messages", sorted(map(int, re.findall(r'"\[(\d+), ', text))))
        else:
            self._out.add("output", json.loads(text, object_hook=_stable))

    async def user(self, changes: list[tuple[str, dict[str, Any]]]) -> None:
        """Change a user; the brokers store users also while they check none."""
        admin, name = self._admin, own("user")
        await admin.create_user(name, "a long password")
        for n, (method, options) in enumerate(changes):
            with self._out.errors(f"user {n}"):
                if method == "set":
                    await admin.set_rules(name, [ledgermq.Rule(**options)])
                else:
                    await (admin.update_user if method == "update" else admin.delete_rules)(
                        name, **options
                    )
                self._out.add(f"user {n}", [(await admin.users())[name], await admin.rules(name)])
        await admin.delete_user(name)
        self._out.add("listed", name in await admin.users())


def _stable(row: dict[str, Any]) -> dict[str, Any]:
    return {key: value for key, value in row.items() if not _VOLATILE.search(key)}

"""A program that calls all kinds of clients for ever, while its event loop is busy.

    python -m tests.drill.busy_program NAME_SERVERS PROXY_PORT SEED REPORT_FILE

It is a process of its own, so that a test can still end it when its event loop is blocked. A thread
keeps writing a `Report` to the file. Times are those of `time.monotonic`.
"""

import asyncio
import inspect
import logging
import random
import sys
import threading
import time
import traceback
from collections import defaultdict
from functools import partial
from itertools import count
from pathlib import Path
from typing import NamedTuple

import msgspec

import ledgermq
from ledgermq import ClientError, sync
from ledgermq.proxy.schema import pb
from tests.unit.proxy.http2 import client as http2

TIMEOUT_S = 1.0
# What a call may take beyond its deadline; pauses of this whole process are added.
SLACK_S = 1.5
INVISIBLE_S = 3
# Broker requests of `Reader.read` have this time beyond the wait for a message.
READ_GRACE_S = 15
GRPC_OK = 20000
_TICK_S = 0.1


class Report(NamedTuple):
    """The state of the program.

    Attributes:
        works_since: for each kind of call, when the last successful one started. For each consumer,
            the time before which it has received every acknowledged message.
        last_errors: of each kind of call.
        faults: calls past their deadlines, undocumented exceptions, and blocked event loops.
    """

    works_since: dict[str, float]
    last_errors: dict[str, str]
    faults: list[str]


class CallFailedError(Exception):
    """A gRPC call has ended with an error."""


class Watch:
    """Repeats calls and checks them; any thread may use it."""

    def __init__(self, seed):
        self.seed = seed
        self._report = Report({}, {}, [])
        # Running calls: name, and deadline on the clock of `_ticks`.
        self._running = {}
        self._ticks = 0
        # Topic -> bodies of acknowledged messages; a body is the time of its send.
        self._acknowledged = defaultdict(set)
        self._received = {}

    async def repeat(self, name, call, *, limit_s=TIMEOUT_S, pause_s=0.4):
        """Await `call()` again and again; each call must end within `limit_s`."""
        rng = random.Random(f"{self.seed} {name}")
        kind = name.partition("#")[0]
        self._report.works_since.setdefault(kind, 0.0)
        while True:
            started = time.monotonic()
            self._running[name] = self._ticks + (limit_s + SLACK_S) / _TICK_S
            try:
                await result(call())
                self._report.works_since[kind] = started
            except (ClientError, CallFailedError) as e:
                self._report.last_errors[kind] = repr(e)
            except Exception:  # noqa: BLE001 (it becomes a fault)
                self._report.faults.append(f"{name}: {traceback.format_exc()}")
            self._running.pop(name, None)
            if pause_s:
                await asyncio.sleep(rng.random() * pause_s)

    def add_fault(self, record):
        """Take a log record for a fault; asyncio logs exceptions that no caller receives."""
        if record.levelno >= logging.ERROR:
            self._report.faults.append(logging.Formatter().format(record))

    def acknowledged(self, topic, *bodies):
        self._acknowledged[topic].update(map(float, bodies))

    def consumer(self, name, topic):
        """Return the function that a consumer calls with each message."""
        received = self._received[name, topic] = set()
        return lambda message: received.add(float(message.body))

    def keep_reporting(self, path):
        """Count time in ticks, which a slow machine delays as it delays the calls."""
        while True:
            time.sleep(_TICK_S)
            self._ticks += 1
            for name, deadline in self._running.copy().items():
                if self._ticks > deadline and self._running.pop(name, None):
                    self._report.faults.append(f"{name} has not ended by its deadline")
            for (name, topic), received in self._received.copy().items():
                sent = self._acknowledged[topic].copy()
                complete = min(sent - received.copy(), default=max(sent, default=0.0))
                self._report.works_since[name] = complete
            fresh = path.with_suffix(".new")
            fresh.write_bytes(msgspec.json.encode(self._report))
            fresh.replace(path)


async def result(returned):
    """The result of a call of an asyncio client or of a blocking one."""
    return await returned if inspect.isawaitable(returned) else returned


def now():
    return repr(time.monotonic()).encode()


class Clients:
    """One client of each kind, from `ledgermq` or from `ledgermq.sync`."""

    def __init__(self, watch, module, name_servers):
        self._watch = watch
        self._module = module
        self._name_servers = name_servers
        self._name = "sync" if module is sync else "asyncio"
        self._topic = f"T_{self._name}"
        self._queue = ledgermq.MessageQueue(self._topic, "RaftNode00", 0)

    async def _open(self, kind, *arguments, **options):
        client = getattr(self._module, kind)(
            *arguments, nameserver=self._name_servers, timeout=TIMEOUT_S, **options
        )
        while True:  # on a slow machine the first attempt may time out
            try:
                return await result(client.start())
            except ClientError:
                await asyncio.sleep(_TICK_S)

    async def _consumer(self, kind, group, **options):
        name = f"{self._name}_{group}"
        consumer = await self._open(kind, name, self._topic, start="earliest", **options)
        return consumer, self._watch.consumer(f"{name} has all messages", self._topic)

    async def jobs(self):
        """Start the clients; return the coroutine functions that use them for ever."""
        # Name -> call, and the number of timeouts that it may take.
        calls = await self._sends() | await self._receives() | await self._queries()
        return [
            *(
                partial(self._watch.repeat, f"{self._name} {name}", call, limit_s=n * TIMEOUT_S)
                for name, (call, n) in calls.items()
            ),
            partial(self._run, *await self._consumer("Consumer", "push")),
            partial(self._run, *await self._consumer("Consumer", "ordered", ordered=True)),
            partial(
                self._run,
                await self._open("Consumer", f"{self._name}_reply", f"Q_{self._name}"),
                lambda message: message.reply("!"),
            ),
        ]

    async def _run(self, consumer, handler):
        async def handle(message):
            await result(handler(message))

        await result(consumer.run(handler if self._module is sync else handle))

    async def _sends(self):
        topic, watch = self._topic, self._watch
        producer = await self._open("Producer", f"{self._name}_producer")
        till = await self._open("TransactionProducer", f"{self._name}_till", check=lambda _: True)

        async def send(**options):
            await result(producer.send(topic, body := now(), **options))
            watch.acknowledged(topic, body)

        async def send_several(method):
            await result(method(topic, bodies := [now(), now(), now()]))
            watch.acknowledged(topic, *bodies)

        async def transaction():
            block = till.begin(topic, body := now())
            if self._module is sync:
                with block:
                    pass
            else:
                async with block:
                    pass
            watch.acknowledged(topic, body)

        return {
            "send": (send, 1),
            "send by key": (partial(send, key="k"), 1),
            "send_many": (partial(send_several, producer.send_many), 2),
            "send_batch": (partial(send_several, producer.send_batch), 1),
            "send_oneway": (lambda: producer.send_oneway(topic, now()), 1),
            "request": (lambda: producer.request(f"Q_{self._name}", "?"), 1),
            "transaction": (transaction, 2),
        }

    async def _receives(self):
        pulls, pulled = await self._consumer("PullConsumer", "pull")
        pops, popped = await self._consumer("SimpleConsumer", "pop")
        unacknowledged = []

        async def poll():
            for message in await result(pulls.poll(max=1000, timeout=TIMEOUT_S)):
                pulled(message)

        async def receive():
            messages = await result(pops.receive(timeout=2 * TIMEOUT_S, invisible=INVISIBLE_S))
            for message in messages:
                popped(message)
            unacknowledged.extend(messages)

        async def acknowledge():
            messages, unacknowledged[:] = unacknowledged[:], []
            await result(pops.ack(*messages))

        return {
            "poll": (poll, 1),
            "commit": (pulls.commit, 1),
            "committed": (lambda: pulls.committed(self._queue), 1),
            "receive": (receive, 3),
            "ack": (acknowledge, 1),
        }

    async def _queries(self):
        admin, reader, queue = await self._open("Admin"), await self._open("Reader"), self._queue

        async def start_and_close():
            client = self._module.Reader(self._name_servers, timeout=TIMEOUT_S)
            try:
                await result(client.start())
                await result(client.max_offset(queue))
            finally:
                await result(client.close())

        return {
            "read": (lambda: reader.read(queue, 0), 1 + READ_GRACE_S / TIMEOUT_S),
            "max_offset": (lambda: reader.max_offset(queue), 1),
            "start and close": (start_and_close, 3),
            "topics": (admin.topics, 2),
            "lag": (lambda: admin.lag(f"{self._name}_push"), 4),
            "create_group": (lambda: admin.create_group("made"), 6),
        }


async def grpc_call(port, client_id, name, host="127.0.0.1", **fields):
    """Return the responses of a call that has succeeded."""
    path = (":path", f"/apache.rocketmq.v2.MessagingService/{name}")
    headers = [path if field[0] == ":path" else field for field in http2.FIELDS]
    headers += [("x-mq-client-id", client_id), ("grpc-timeout", f"{int(TIMEOUT_S * 1000)}m")]
    body = getattr(pb, f"{name}Request")(**fields).SerializeToString()
    wire = await http2.Wire.dial(port, host=host)
    try:
        wire.say(http2.headers(1, fields=headers), http2.data(1, body, flags=http2.END))
        messages, status, text = await wire.answer(1)
    finally:
        await wire.close()
    responses = [getattr(pb, f"{name}Response").FromString(message) for message in messages]
    codes = {response.status.code for response in responses if response.HasField("status")}
    if status != "0" or not codes <= {GRPC_OK, 40401}:  # 40401: no message
        raise CallFailedError(status, text, responses)
    return responses


async def use_proxy(watch, port):
    topic, group = {"name": "T_grpc"}, {"name": "grpc"}
    received = watch.consumer("grpc has all messages", "T_grpc")
    queue = {"topic": topic, "broker": {"name": "RaftNode00"}}
    ids = count()

    async def send():
        properties = {"message_id": f"id{next(ids)}", "message_type": 1}
        message = {"topic": topic, "body": (body := now()), "system_properties": properties}
        await grpc_call(port, "producer", "SendMessage", messages=[message])
        watch.acknowledged("T_grpc", body)

    async def receive(client_id):
        responses = await grpc_call(
            port, client_id, "ReceiveMessage", group=group, message_queue=queue, batch_size=32,
            invisible_duration={"seconds": INVISIBLE_S}, long_polling_timeout={"seconds": 1},
        )  # fmt: skip
        messages = [response.message for response in responses if response.HasField("message")]
        for message in messages:
            received(message)
        if entries := [{"receipt_handle": m.system_properties.receipt_handle} for m in messages]:
            await grpc_call(
                port, client_id, "AckMessage", group=group, topic=topic, entries=entries
            )

    endpoints = {"scheme": 1, "addresses": [{"host": "127.0.0.1", "port": port}]}
    route = partial(grpc_call, port, "producer", "QueryRoute", topic=topic, endpoints=endpoints)
    await asyncio.gather(
        watch.repeat("grpc route", route),
        watch.repeat("grpc send", send),
        *(
            watch.repeat(f"grpc receive#{n}", partial(receive, f"c{n}"), limit_s=2 * TIMEOUT_S)
            for n in range(8)
        ),
    )


async def main(watch, name_servers):
    """Run the asyncio clients in one loop, whose iterations take tens of milliseconds."""
    for job in await Clients(watch, sync, name_servers).jobs():
        in_thread(job)
    jobs = await Clients(watch, ledgermq, name_servers).jobs()
    # Short calls with pauses: shared polls for a leader start and end all the time.
    queue = ledgermq.MessageQueue("T_asyncio", "RaftNode00", 0)
    for number in range(40):
        reader = await ledgermq.Reader(name_servers, timeout=30).start()
        call = partial(reader.min_offset, queue, timeout=TIMEOUT_S / 4)
        jobs += [partial(watch.repeat, f"short call#{number}.{n}", call, pause_s=1) for n in (0, 1)]
    rng = random.Random(watch.seed)

    def work():
        time.sleep(rng.random() * 0.03)
        return asyncio.sleep(0)

    await asyncio.gather(watch.repeat("loop", work, limit_s=0, pause_s=0), *(job() for job in jobs))


def in_thread(job):
    threading.Thread(target=lambda: asyncio.run(job()), daemon=True).start()


if __name__ == "__main__":
    logging.basicConfig(level=logging.ERROR, format="%(asctime)s %(name)s %(message)s")
    WATCH = Watch(sys.argv[3])
    logging.getLogger("asyncio").addFilter(WATCH.add_fault)
    threading.Thread(target=WATCH.keep_reporting, args=(Path(sys.argv[4]),), daemon=True).start()
    in_thread(partial(use_proxy, WATCH, int(sys.argv[2])))
    asyncio.run(main(WATCH, sys.argv[1]))

"""Compares the CPU time of ledgermq's Python clients with that of confluent-kafka and aiokafka.

All clients have their default settings, apart from acks=all for Kafka. Bodies are those of the load
generator's flows (`load/flow.go`), so that either program can check the messages of the other.
Kafka's clients are imported on use, because only their own rows have them on the path.
"""

import asyncio
import json
import os
import struct
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from importlib import import_module

import click

import ledgermq
from ledgermq import sync

from .latency import percentiles

GROUP = f"bench_{time.time_ns()}"
# The start of a body: its sequence number, and its send time in ns since 1970.
_STAMP = struct.Struct(">QQ")
_SEQUENCE_BYTES = 8

Send = Callable[[bytes], object]


class Meter:
    """Wall time and CPU time of this process, with all its threads, since this object was made."""

    def __init__(self) -> None:
        self.latencies_s: list[float] = []
        self._begin_s, self._cpu_s = time.perf_counter(), time.process_time()

    def result(self, messages: int) -> dict[str, float]:
        """Return the values so far, under the names that all load programs print."""
        seconds, cpu_s = time.perf_counter() - self._begin_s, time.process_time() - self._cpu_s
        return {
            "messages": messages,
            "per_s": messages / seconds,
            "cpu_us_per_message": cpu_s * 1e6 / messages,
            **percentiles(self.latencies_s),
        }


class Arrivals:
    """Counts distinct messages; measures those after the first `skip`, up to `count`.

    Attributes:
        result: empty until the last message has arrived.
    """

    def __init__(self, skip: int, count: int, *, timed: bool) -> None:
        self.result: dict[str, float] = {}
        self._skip, self._count, self._timed = skip, count, timed
        self._seen: set[bytes] = set()
        self._meter: Meter | None = None

    def add(self, body: bytes) -> bool:
        """Count a message; return whether all have arrived."""
        self._seen.add(body[:_SEQUENCE_BYTES])
        if self._meter is None:
            if len(self._seen) == self._skip:
                click.echo("begin")
                self._meter = Meter()
            return False
        if self._timed:
            self._meter.latencies_s.append((time.time_ns() - _STAMP.unpack_from(body)[1]) / 1e9)
        if len(self._seen) < self._count:
            return False
        self.result = self.result or self._meter.result(self._count - self._skip)
        return True


def _consume_blocking(servers: str, topic: str, arrivals: Arrivals) -> None:
    with sync.Consumer(GROUP, topic, servers, start="earliest") as consumer:
        for message in consumer:
            if arrivals.add(message.body):
                return


async def _consume_asyncio(servers: str, topic: str, arrivals: Arrivals) -> None:
    async def handle(message: ledgermq.MessageExt) -> None:
        if arrivals.add(message.body):
            running.cancel()

    consumer = ledgermq.Consumer(GROUP, topic, servers, start="earliest")
    async with asyncio.TaskGroup() as tasks:
        running = tasks.create_task(consumer.run(handle))


def _consume_confluent(servers: str, topic: str, arrivals: Arrivals) -> None:
    settings = {"bootstrap.servers": servers, "group.id": GROUP, "auto.offset.reset": "earliest"}
    consumer = import_module("confluent_kafka").Consumer(settings)
    consumer.subscribe([topic])
    while True:
        message = consumer.poll(1)
        if message is not None and not message.error() and arrivals.add(message.value()):
            break
    consumer.close()


async def _consume_aiokafka(servers: str, topic: str, arrivals: Arrivals) -> None:
    settings = {"bootstrap_servers": servers, "group_id": GROUP, "auto_offset_reset": "earliest"}
    async with import_module("aiokafka").AIOKafkaConsumer(topic, **settings) as consumer:
        async for message in consumer:
            if arrivals.add(message.value):
                return


@contextmanager
def _blocking_sender(servers: str, topic: str) -> Iterator[Send]:
    with sync.Producer(GROUP, servers) as producer:
        yield lambda body: producer.send(topic, body)


@contextmanager
def _confluent_sender(servers: str, topic: str) -> Iterator[Send]:
    kafka = import_module("confluent_kafka")
    producer = kafka.Producer({"bootstrap.servers": servers, "acks": "all"})

    def check(error: object, _message: object) -> None:
        if error:
            raise kafka.KafkaException(error)

    def send_and_wait(body: bytes) -> None:
        producer.produce(topic, body, on_delivery=check)
        producer.flush()

    yield send_and_wait


_CONSUMERS = {
    "ledgermq": _consume_asyncio,
    "ledgermq.sync": _consume_blocking,
    "aiokafka": _consume_aiokafka,
    "confluent-kafka": _consume_confluent,
}
_SENDERS = {"ledgermq.sync": _blocking_sender, "confluent-kafka": _confluent_sender}


@click.group(help=__doc__)
def main() -> None:
    """The command line."""


@main.command()
@click.option("--library", required=True, type=click.Choice(list(_CONSUMERS)))
@click.option("--servers", required=True, help="host:port of the name server or Kafka's brokers")
@click.option("--topic", required=True)
@click.option("--count", required=True, type=int, help="messages to read")
@click.option("--skip", default=1, type=click.IntRange(1), help="first ones that are not measured")
@click.option("--timed", is_flag=True, help="report the latency from send to consumer")
def consume(library: str, servers: str, topic: str, count: int, skip: int, timed: bool) -> None:
    """Read a topic from its first message; print "begin" when the measurement starts."""
    arrivals = Arrivals(skip, count, timed=timed)
    if coroutine := _CONSUMERS[library](servers, topic, arrivals):
        asyncio.run(coroutine)
    click.echo(json.dumps(arrivals.result))


@main.command()
@click.option("--library", required=True, type=click.Choice(list(_SENDERS)))
@click.option("--servers", required=True, help="host:port of the name server or Kafka's brokers")
@click.option("--topic", required=True)
@click.option("--size", required=True, type=click.IntRange(_STAMP.size), help="bytes of a body")
@click.option("--seconds", required=True, type=float)
@click.option("--warm-up", required=True, type=float, help="seconds before the measurement")
def send(library: str, servers: str, topic: str, size: int, seconds: float, warm_up: float) -> None:
    """Send one message at a time, and wait for each acknowledgement."""
    filler, sent = os.urandom(size - _STAMP.size), 0
    with _SENDERS[library](servers, topic) as send_and_wait:
        for span_s in (warm_up, seconds):
            meter, end_s = Meter(), time.perf_counter() + span_s
            while (started_s := time.perf_counter()) < end_s:
                send_and_wait(_STAMP.pack(sent, time.time_ns()) + filler)
                meter.latencies_s.append(time.perf_counter() - started_s)
                sent += 1
        result = meter.result(len(meter.latencies_s))
    click.echo(json.dumps(result | {"all_messages": sent}))


if __name__ == "__main__":
    main()

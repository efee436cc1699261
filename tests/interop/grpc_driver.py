"""Runs steps with RocketMQ's gRPC client for Python: `grpc_clients.py` says which.

python grpc_driver.py HOST:PORT [tls]
"""

import itertools
import json
import os
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from rocketmq import (
    ClientConfiguration,
    ConsumeResult,
    Credentials,
    FilterExpression,
    LitePushConsumer,
    Message,
    MessageListener,
    Producer,
    PushConsumer,
    SimpleConsumer,
    TransactionChecker,
    TransactionResolution,
)
from rocketmq.grpc_protocol import FilterType
from rocketmq.v5.util.misc import Misc

# The client would look up the route to a public address.
Misc.get_local_ip = staticmethod(lambda: "127.0.0.1")

# Leaders are killed meanwhile.
PATIENCE_S = 60
TIMEOUT_S = 10
KEYS = Credentials(*(os.environ.get(f"LEDGERMQ_{key}_KEY", "") for key in ("ACCESS", "SECRET")))
CONFIGURATION = ClientConfiguration(sys.argv[1], KEYS, request_timeout=TIMEOUT_S)
TLS = {"tls_enable": "tls" in sys.argv[2:]}
# With PYTHONUNBUFFERED, the long lines of two threads would mix in the pipe.
OUTPUT = threading.Lock()


def report(event: str, step: str, **fields: Any) -> None:
    fields["atMs"] = time.monotonic() * 1000
    with OUTPUT:
        sys.stdout.write(json.dumps({"event": event, "step": step, **fields}) + "\n")
        sys.stdout.flush()


def report_received(step: str, message: Message) -> None:
    report(
        "received",
        step,
        body=message.body.decode(),
        attempt=message.delivery_attempt,
        group=message.message_group,
        tag=message.tag,
        key=" ".join(message.keys),
        number=message.properties.get("number"),
        priority=message.priority,
    )


class Commit(TransactionChecker):
    """Commits what the producer has left open."""

    def check(self, message: Message) -> Any:
        is_running = message.body == b"slow"
        return TransactionResolution.ROLLBACK if is_running else TransactionResolution.COMMIT


class Listener(MessageListener):
    """Reports each message, and refuses some."""

    def __init__(self, label: str, pause_s: float) -> None:
        self.label, self.pause_s = label, pause_s
        self.refused: set[str] = set()

    def consume(self, message: Message) -> ConsumeResult:
        resumed.wait()
        report_received(self.label, message)
        time.sleep(self.pause_s)
        body = message.body.decode()
        report("handled", self.label, body=body)
        # Not by `delivery_attempt`: it stays 1 in a group that reads in order.
        if body == "dead" or (body == "refused" and body not in self.refused):
            self.refused.add(body)
            return ConsumeResult.FAILURE
        return ConsumeResult.SUCCESS


def consume(
    label: str,
    topic: str,
    group: str,
    tag: str = "*",
    sql: str = "",
    pause: str = "0",
    name: str = "",
) -> PushConsumer:
    """Consume until the process ends."""
    wanted = FilterExpression(sql, FilterType.SQL) if sql else FilterExpression(tag)
    listener = Listener(label, float(pause))
    if name:
        lite = LitePushConsumer(CONFIGURATION, group, topic, listener, **TLS)
        lite.startup()
        lite.subscribe_lite(name)
        return lite
    consumer = PushConsumer(CONFIGURATION, group, listener, {topic: wanted}, **TLS)
    consumer.startup()
    return consumer


def receive(
    label: str, topic: str, group: str, batch: str = "16", invisible: str = "20"
) -> SimpleConsumer:
    """Consume until the process ends, with a simple consumer."""
    wanted = {topic: FilterExpression()}
    consumer = SimpleConsumer(CONFIGURATION, group, wanted, await_duration=5, **TLS)
    consumer.startup()
    arguments = consumer, label, int(batch), int(invisible)
    threading.Thread(target=receive_all, args=arguments, daemon=True).start()
    return consumer


def receive_all(consumer: SimpleConsumer, label: str, batch: int, invisible_s: int) -> None:
    while True:
        with going_on(label):
            for message in consumer.receive(batch, invisible_s) or []:
                with going_on(label):
                    take(consumer, label, message)


@contextmanager
def going_on(label: str) -> Iterator[None]:
    """Report an error of the block, and pause."""
    try:
        yield
    except Exception as e:  # noqa: BLE001 - the test names it
        report("error", label, error=repr(e))
        time.sleep(0.2)


def take(consumer: SimpleConsumer, label: str, message: Message) -> None:
    report_received(label, message)
    body = message.body.decode()
    if body == "forgotten":
        return
    if body == "hidden":
        consumer.change_invisible_duration(message, 2)
    if body == "refused" and message.delivery_attempt == 1:
        consumer.change_invisible_duration(message, 1)
    else:
        consumer.ack(message)
        report("consumed", label, body=body)


def send(
    label: str, topic: str, kind: str, bodies: str, groups: str = "3", pause: str = "0"
) -> None:
    """Send messages of one kind."""
    if topic not in producers:
        producers[topic] = Producer(CONFIGURATION, (topic,), checker=Commit(), **TLS)
        producers[topic].startup()
    producer = producers[topic]
    for number, body in enumerate(bodies.split()):
        message = Message()
        message.topic, message.body, message.tag, message.keys = topic, body.encode(), body, body
        message.add_property("number", str(number))
        if kind == "fifo":
            message.message_group = f"é{number % int(groups)}"
        if kind == "lite":
            message.lite_topic = f"n{number % int(groups)}"
        if kind == "priority":
            message.priority = int(body.partition(":p")[2])
        if kind in ("delay", "recall"):
            message.delivery_timestamp = int(time.time()) + 3
        if kind in ("commit", "rollback", "open"):
            transaction = producer.begin_transaction()
            producer.send(message, transaction)
            time.sleep(6 if body == "slow" else 0)
            if kind != "open":
                getattr(transaction, kind)()
            continue
        receipt = persist(producer, label, message)
        time.sleep(float(pause))
        if kind == "recall":
            producer.recall_message(topic, receipt.recall_handle)


def persist(producer: Producer, label: str, message: Message) -> Any:
    """Send until it succeeds."""
    last = time.monotonic() + PATIENCE_S
    while True:
        try:
            return producer.send(message)
        except Exception as e:
            report("error", label, error=repr(e))
            if time.monotonic() > last:
                raise
            time.sleep(0.2)


def stream(label: str, topic: str, groups: str) -> None:
    """Send FIFO messages until the process ends; a send that fails is not repeated."""
    producer = Producer(CONFIGURATION, (topic,), **TLS)
    producer.startup()

    def send_all() -> None:
        for number in itertools.count():
            time.sleep(0.04)
            message, body = Message(), f"{label}-{number}"
            message.topic, message.body = topic, body.encode()
            message.message_group = f"{label}{number % int(groups)}"
            try:
                producer.send(message)
                report("acked", label, body=body)
            except Exception as e:  # noqa: BLE001 - the test names it
                report("error", label, error=repr(e))

    threading.Thread(target=send_all, daemon=True).start()


resumed = threading.Event()
resumed.set()
STEPS: dict[str, Callable[..., object]] = {
    "consume": consume,
    "receive": receive,
    "send": send,
    "stream": stream,
    "suspend": lambda _label: resumed.clear(),
    "resume": lambda _label: resumed.set(),
}
running = []
producers: dict[str, Producer] = {}
for line in sys.stdin:
    name, *options = line.strip().split(",")
    values = dict(option.split("=", 1) for option in options)
    step = values.pop("as", name)
    try:
        running.append(STEPS[name](step, **values))
    except Exception as e:  # noqa: BLE001 - the test names it
        report("failed", step, error=repr(e))
    report("end", step)

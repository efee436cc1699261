"""`KeyDrills.java` for the official gRPC client for Python, as far as that has the features."""

import os
import queue
import sys
import threading
from contextlib import suppress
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
)
from rocketmq.v5.util.misc import Misc

# The client would look up the route to a public address.
Misc.get_local_ip = staticmethod(lambda: "127.0.0.1")

ENDPOINT, TOPIC, DRILL = sys.argv[1:]
CONFIGURATION = ClientConfiguration(ENDPOINT, Credentials(), request_timeout=20)
PATIENCE_S, QUIET_S = 40, 1
PREFIX = "session-"
PRODUCER = Producer(CONFIGURATION, (TOPIC,))


def send(bodies: str) -> None:
    for body in bodies.split():
        message = Message()
        message.topic, message.body = TOPIC, body.encode()
        setattr(message, "lite_topic" if DRILL == "lite" else "message_group", PREFIX + body[:-1])
        PRODUCER.send(message)


class Heard(MessageListener):
    """Records deliveries. The first one of `a3` fails, and that of `stuck0` never returns."""

    def __init__(self) -> None:
        self.got, self.failing = queue.SimpleQueue[str](), {"a3"}

    def consume(self, message: Message) -> Any:
        if (body := message.body.decode()) == "stuck0":
            threading.Event().wait()
        self.got.put(f"{body}#{message.delivery_attempt}")
        result = ConsumeResult.FAILURE if body in self.failing else ConsumeResult.SUCCESS
        self.failing.discard(body)
        return result

    def take(self, count: int) -> str:
        found: list[str] = []
        with suppress(queue.Empty):
            while True:
                found.append(self.got.get(timeout=PATIENCE_S if len(found) < count else QUIET_S))
        return " ".join(sorted(found, key=lambda text: text[: text.index("#") - 1]))

    def subscribe(self, group: str, names: str) -> Any:
        consumer = LitePushConsumer(CONFIGURATION, TOPIC + group, TOPIC, self)
        consumer.startup()
        for name in names:
            consumer.subscribe_lite(PREFIX + name)
        return consumer


def lite() -> None:
    one, two, old, new = (Heard() for _ in range(4))
    send("a1 a2 z1")
    first = one.subscribe("shared", "ab")
    print(f"sent before the subscription: [{one.take(2)}]")
    send("a3 a4 b1")
    print(f"a3 fails once: [{one.take(4)}]")
    first.unsubscribe_lite(f"{PREFIX}a")
    send("a5")
    print(f"after unsubscribing: [{one.take(0)}]")
    two.subscribe("shared", "a")
    print(f"another member continues: [{two.take(1)}]")
    old.subscribe("exclusive", "c")
    new.subscribe("exclusive", "c")
    send("c1 c2")
    print(f"exclusive, new and old: [{new.take(2)}] [{old.take(0)}]")


def blocking() -> None:
    for number in range(5):
        send(" ".join(f"{key}{number}" for key in ("stuck", *(f"k{n}" for n in range(10, 49)))))
    heard = Heard()
    PushConsumer(CONFIGURATION, TOPIC + "keys", heard, {TOPIC: FilterExpression()}).startup()
    print(heard.take(39 * 5))


if __name__ == "__main__":
    PRODUCER.startup()
    (lite if DRILL == "lite" else blocking)()
    sys.stdout.flush()
    os._exit(0)

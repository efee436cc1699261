"""examples/payments.py with RocketMQ's gRPC client (pip install rocketmq-python-client).

    ledgermq chaos -- python payments_grpc.py naive       # fails
    ledgermq chaos -- python payments_grpc.py idempotent  # passes

The endpoint is that of ROCKETMQ_ENDPOINT, else 127.0.0.1:8081.
"""

import argparse
import os
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from rocketmq import (
    ClientConfiguration,
    Credentials,
    FilterExpression,
    Message,
    Producer,
    SimpleConsumer,
)

AMOUNT = 10
INVISIBLE_S = 10
ENDPOINT = os.environ.get("ROCKETMQ_ENDPOINT", "127.0.0.1:8081")
CONFIGURATION = ClientConfiguration(ENDPOINT, Credentials())


def persist(call: Callable[[], Any]) -> Any:
    """Repeat a call until it succeeds."""
    while True:
        try:
            return call()
        except Exception as e:  # noqa: BLE001 (the client's errors have no common class)
            print(f"again after {type(e).__name__}")
            time.sleep(0.2)


def started(client: Any) -> Any:
    """Start a client; one whose start has failed cannot be started again."""
    client.startup()
    return client


def pay(producer: Producer, number: int) -> None:
    """Send a payment until the broker has acknowledged it."""
    message = Message()
    message.topic, message.keys, message.body = "Payments", f"payment-{number}", b"%d" % AMOUNT
    persist(partial(producer.send, message))


def book(count: int, is_idempotent: bool) -> int:
    """Receive all payments; return the balance."""
    topics = {"Payments": FilterExpression()}
    consumer = persist(
        lambda: started(SimpleConsumer(CONFIGURATION, "billing", topics, await_duration=1))
    )
    # They stand for a database, which would change both in one transaction.
    balance, booked = 0, set[str]()
    while len(booked) < count:
        for message in persist(partial(consumer.receive, 16, INVISIBLE_S)) or []:
            [payment] = message.keys
            if not (is_idempotent and payment in booked):
                balance += int(message.body)
                booked.add(payment)
            # Not repeated, because its handle expires; the message is then delivered again.
            with suppress(Exception):
                consumer.ack(message)
    consumer.shutdown()
    return balance


def main() -> int:
    """Run; returns the exit code."""
    parser = argparse.ArgumentParser(description="Add payments to a balance.")
    parser.add_argument("handler", choices=["naive", "idempotent"])
    parser.add_argument("--count", type=int, default=200, help="number of payments")
    arguments = parser.parse_args()
    producer = persist(lambda: started(Producer(CONFIGURATION, ["Payments"])))
    pay(producer, 0)  # creates the topic

    def pay_the_rest() -> None:
        for number in range(1, arguments.count):
            time.sleep(0.05)
            pay(producer, number)

    paying = threading.Thread(target=pay_the_rest, daemon=True)
    paying.start()
    balance, paid = (
        book(arguments.count, arguments.handler == "idempotent"),
        arguments.count * AMOUNT,
    )
    paying.join()
    producer.shutdown()
    print(f"paid {paid}, balance {balance}")
    return int(balance != paid)


if __name__ == "__main__":
    sys.exit(main())

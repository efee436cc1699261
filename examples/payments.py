"""Add payments to a balance; exit with 1 if the balance is wrong at the end.

    ledgermq chaos --expect consumed -- python examples/payments.py naive       # fails
    ledgermq chaos --expect consumed -- python examples/payments.py idempotent  # passes

Delivery is at least once. The naive handler adds every message that it receives; the idempotent
one adds each payment once. The name server is that of NAMESRV_ADDR, else localhost:9876.
"""

import argparse
import asyncio
import json
import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

from ledgermq import Admin, ClientError, Consumer, MessageExt, Producer

AMOUNT = 10


class Account:
    """Stands for a database, which would change both attributes in one transaction."""

    def __init__(self) -> None:
        self.balance = 0
        self.booked: set[int] = set()

    async def naive(self, message: MessageExt) -> None:
        """Add a payment, also if it was added before."""
        self.booked.add(message.value["id"])
        self.balance += message.value["amount"]

    async def idempotent(self, message: MessageExt) -> None:
        """Add a payment once. Its own id tells: offsets and message ids differ between copies."""
        if message.value["id"] not in self.booked:
            await self.naive(message)


async def persist(call: Callable[[], Awaitable[object]]) -> None:
    """Repeat a call until it succeeds. A fault may also hit a program while it starts."""
    while True:
        try:
            await call()
            return
        except ClientError as e:
            print(f"again after: {e}")
            await asyncio.sleep(0.2)


async def pay(count: int) -> None:
    """Send 20 payments a second, each until the broker has acknowledged it."""
    producer = Producer("shop", serializer=json.dumps)
    await persist(producer.start)
    async with producer:
        for number in range(count):
            await persist(partial(producer.send, "Payments", {"id": number, "amount": AMOUNT}))
            await asyncio.sleep(0.05)


async def is_drained(admin: Admin) -> bool:
    """Return whether the consumer group has committed all messages."""
    with suppress(ClientError):
        return not any(queue.lag for queue in await admin.lag("billing", "Payments"))
    return False


async def run(handler: str, count: int) -> int:
    """Send and book the payments; return the balance."""
    account = Account()
    async with Admin() as admin:
        await persist(partial(admin.create_topic, "Payments", queues=4))
        consumer = Consumer("billing", "Payments", deserializer=json.loads)
        await persist(consumer.start)
        async with consumer, asyncio.TaskGroup() as tasks:
            booking = tasks.create_task(consumer.run(getattr(account, handler)))
            await pay(count)
            while len(account.booked) < count or not await is_drained(admin):  # noqa: ASYNC110
                await asyncio.sleep(0.1)
            booking.cancel()
    return account.balance


def main() -> int:
    """Run; returns the exit code."""
    parser = argparse.ArgumentParser(description="Add payments to a balance.")
    parser.add_argument("handler", choices=["naive", "idempotent"])
    parser.add_argument("--count", type=int, default=200, help="number of payments")
    arguments = parser.parse_args()
    balance, paid = asyncio.run(run(arguments.handler, arguments.count)), arguments.count * AMOUNT
    print(f"paid {paid}, balance {balance}")
    return int(balance != paid)


if __name__ == "__main__":
    sys.exit(main())

"""Python consumers with and without faults, until the process ends.

python faulty_consumers.py NAME_SERVER GROUP:TOPIC:KIND…; the kinds are the keys of `KINDS`.
"""

import asyncio
import logging
import sys
import threading
from collections.abc import Awaitable, Callable
from typing import Any

from ledgermq import Consumer, MessageExt, Retry, SimpleConsumer, sync

# The key of the message on which handlers hang or fail.
BAD_KEY = "order-7"


async def works(_message: MessageExt) -> None:
    pass


async def is_slow(_message: MessageExt) -> None:
    await asyncio.sleep(20)


async def wait_for_database() -> None:
    await asyncio.Event().wait()


async def hangs(message: MessageExt) -> None:
    if BAD_KEY in message.keys:
        await wait_for_database()


async def fails(message: MessageExt) -> None:
    if BAD_KEY in message.keys:
        raise ValueError("no such customer")


async def postpones(message: MessageExt) -> None:
    if BAD_KEY in message.keys:
        raise Retry(delay=600)


def pushed(
    handler: Callable[[MessageExt], Awaitable[None]], tags: str = "*", **options: Any
) -> Callable[[str, str, str], Awaitable[None]]:
    async def run(where: str, group: str, topic: str) -> None:
        await Consumer(group, {topic: tags}, where, start="earliest", **options).run(handler)

    return run


async def in_threads(where: str, group: str, topic: str) -> None:
    def wait_for_mail_server(_message: object) -> None:
        threading.Event().wait()

    def run() -> None:
        with sync.Consumer(group, topic, where, start="earliest") as consumer:
            consumer.run(wait_for_mail_server)

    threading.Thread(target=run, daemon=True).start()


async def pops(where: str, group: str, topic: str) -> None:
    """Acknowledge each message but one, which waits for its retry."""
    async with SimpleConsumer(group, topic, where, start="earliest") as consumer:
        while True:
            for message in await consumer.receive():
                if BAD_KEY in message.keys:
                    await consumer.change_invisible(message, 600)
                else:
                    await consumer.ack(message)


async def stops_popping(where: str, group: str, topic: str) -> None:
    async with SimpleConsumer(group, topic, where, start="earliest"):
        await asyncio.Event().wait()


KINDS = {
    "works": pushed(works),
    "ordered": pushed(works, ordered=True),
    "filtered": pushed(works, "rare"),
    "slow": pushed(is_slow, concurrency=1),
    "hangs": pushed(hangs),
    "ordered-hangs": pushed(hangs, ordered=True),
    "fails": pushed(fails, max_retries=100),
    "ordered-fails": pushed(fails, ordered=True, max_retries=100),
    "ordered-postpones": pushed(postpones, ordered=True),
    "threads-hang": in_threads,
    "pops": pops,
    "stops-popping": stops_popping,
}


async def main(where: str, *consumers: str) -> None:
    logging.disable(logging.WARNING)
    parts = (consumer.split(":") for consumer in consumers)
    await asyncio.gather(*(KINDS[kind](where, group, topic) for group, topic, kind in parts))
    await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))

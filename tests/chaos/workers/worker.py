"""A worker of any kind, which records the steps of its handler. Its argument is JSON.

A message's body is its number within its key, and what the handler does with it.
"""

import asyncio
import json
import logging
import os
import signal
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import ledgermq
from ledgermq import BatchHandler, Hooks, MessageExt, Reject, Retry, sync
from ledgermq.client.consumer.handlers import handler_watch

BLOCK_S = 0.5
WORK_S = 0.03


def note(step: str, message: MessageExt) -> None:
    row = step, message.key, message.value[0], message.reconsume_times, os.getpid(), time.time()
    with Path("steps").open("a") as file:
        file.write(json.dumps(row) + "\n")


def steps_of(message: MessageExt) -> Iterator[float]:
    """Do what the message says; yield the seconds that the handler waits."""
    match message.value[1], message.reconsume_times:
        case ("fail", _) | ("fail once", 0):
            raise ValueError("no such account")
        case "retry", 0:
            raise Retry(delay=2)
        case "reject", _:
            raise Reject("no order")
        case "crash", _:
            yield WORK_S
            os._exit(137)
        case "hang", 0:
            while not Path("may-end").exists():
                yield 0.05
        case "block", _:
            time.sleep(BLOCK_S)
        case "wait and block", _:
            yield WORK_S
            time.sleep(BLOCK_S)
        case "slow", _:
            yield 10 * WORK_S
        case _:
            yield WORK_S


def book_in_thread(message: MessageExt) -> None:
    for seconds in steps_of(message):
        time.sleep(seconds)


async def book_in_task(message: MessageExt) -> None:
    for seconds in steps_of(message):
        await asyncio.sleep(seconds)


class Notes(Hooks):
    @contextmanager
    def handling(self, group: str, message: MessageExt) -> Iterator[None]:
        note("begin", message)
        try:
            yield
        except BaseException:
            note("abort", message)
            raise
        note("end", message)


@contextmanager
def transaction(messages: list[MessageExt]) -> Iterator[None]:
    """Record the steps of a batch in its order; hooks would end in reverse."""
    step = "abort"
    for message in messages:
        note("begin", message)
    try:
        yield
        step = "end"
    finally:
        for message in messages:
            note(step, message)


def book_all_in_thread(messages: list[MessageExt]) -> None:
    with transaction(messages):
        for message in messages:
            book_in_thread(message)


async def book_all_in_task(messages: list[MessageExt]) -> None:
    with transaction(messages):
        for message in messages:
            await book_in_task(message)


def main(
    kind: str, is_blocking: bool, method: str = "serve", max_size: int = 0, **options: object
) -> None:
    logging.basicConfig(level="INFO", format="%(asctime)s %(process)d %(message)s")
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job ignores it
    handler_watch.SLOW_S = 2
    make = getattr(sync if is_blocking else ledgermq, kind)
    handler: object = book_in_thread if is_blocking else book_in_task
    if max_size:
        function = book_all_in_thread if is_blocking else book_all_in_task
        handler = BatchHandler(function, max_size=max_size, max_wait=0.2)
    hooks = [] if max_size else [Notes()]
    consumer = make(start="earliest", deserializer=json.loads, hooks=hooks, **options)
    running = getattr(consumer, method)(handler)
    if not is_blocking:
        asyncio.run(running)


if __name__ == "__main__":
    main(**json.loads(sys.argv[1]))

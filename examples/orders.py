r"""A small service for `ledgermq chaos`, with a switch for each of five common bugs.

    BUG=acknowledges-first ledgermq chaos --worker 'python examples/orders.py worker' \
        --check 'python examples/orders.py check' -- python examples/orders.py load

`load` records the steps of orders, and refunds, in SQLite, and sends a message for each. `worker`
books these messages. `check` compares both tables. Without BUG the service is correct.
"""

import asyncio
import itertools
import os
import sqlite3
import sys
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from time import monotonic, time_ns

from ledgermq import Admin, ClientError, Consumer, MessageExt, Producer, TransactionProducer

BUGS = ("not-idempotent", "acknowledges-first", "ignores-failed-send", "no-key", "always-commits")
BUG = os.environ.get("BUG", "")
ORDERS = int(os.environ.get("ORDERS", "240"))
# Outages prolong the load. It must end before chaos ends it after 120 s, in the middle of a send.
SELL_S = 85
STEPS = ("placed", "paid", "shipped")

# `ledgermq chaos` gives each run an empty folder.
db = sqlite3.connect(
    Path(os.environ.get("LEDGERMQ_CHAOS_FOLDER", "."), "orders.db"), isolation_level=None
)
db.executescript("""
    PRAGMA synchronous = OFF;
    CREATE TABLE IF NOT EXISTS recorded (event TEXT PRIMARY KEY, time TEXT);
    CREATE TABLE IF NOT EXISTS booked (event TEXT, time TEXT);
""")


def iso(time_ms: int) -> str:
    """Return a time in ISO 8601, which `ledgermq chaos` recognizes in the check's output."""
    return datetime.fromtimestamp(time_ms / 1000, UTC).isoformat(timespec="milliseconds")


def record(event: str) -> None:
    """Commit an event, such as "order-7 paid", to the database."""
    db.execute("INSERT INTO recorded VALUES (?, ?)", (event, iso(time_ns() // 10**6)))


def is_recorded(message: MessageExt) -> bool:
    """Answer a transaction check. A row without a time is a fence: `record` then fails."""
    if BUG == "always-commits":
        return True
    event = (message.body.decode(),)
    db.execute("INSERT OR IGNORE INTO recorded VALUES (?, NULL)", event)
    found = db.execute("SELECT 1 FROM recorded WHERE event = ? AND time NOT NULL", event)
    return bool(found.fetchall())


async def publish(producer: Producer, order: str, event: str) -> None:
    """Send an event; repeat a failed send, whether or not it was stored."""
    for _ in range(30):
        try:
            await producer.send("Orders", event, key=None if BUG == "no-key" else order)
            return
        except ClientError as e:
            print(f"{event}: {type(e).__name__}")
            if BUG == "ignores-failed-send":
                return
            await asyncio.sleep(0.5)
    sys.exit(f"Cannot send {event}.")


async def refund(till: TransactionProducer, number: int) -> None:
    """Grant a refund in a transaction; decline it if the transaction cannot begin, or is fenced."""
    event = f"refund-{number}"
    with suppress(ClientError, sqlite3.IntegrityError):
        async with till.begin("Refunds", event, key=f"customer-{number % 10}"):
            record(event)


async def sell(producer: Producer) -> None:
    """Take five orders a second through their steps."""
    closing_time = monotonic() + SELL_S
    for number in range(ORDERS):
        if monotonic() > closing_time:
            break
        for step in STEPS:
            record(event := f"order-{number} {step}")
            await publish(producer, f"order-{number}", event)
            await asyncio.sleep(0.06)


async def load() -> None:
    """Sell, and start four refunds a second meanwhile."""
    async with Admin() as admin:
        for topic in ("Orders", "Refunds"):
            await admin.create_topic(topic, queues=2)
    till, numbers = TransactionProducer("till", check=is_recorded), itertools.count()
    async with Producer("shop") as producer, till, asyncio.TaskGroup() as tasks:
        selling = tasks.create_task(sell(producer))
        while not selling.done():
            tasks.create_task(refund(till, next(numbers)))
            await asyncio.sleep(0.25)


async def book(message: MessageExt) -> None:
    """Book an event once."""
    if BUG == "acknowledges-first":
        await message.ack()
    await asyncio.sleep(0.4)  # stands for a call of another service
    once = "" if BUG == "not-idempotent" else "WHERE :event NOT IN (SELECT event FROM booked)"
    row = {"event": message.body.decode(), "time": iso(message.born_timestamp_ms)}
    db.execute(f"INSERT INTO booked SELECT :event, :time {once}", row)


async def worker() -> None:
    """Book events until SIGTERM. It also answers transaction checks, because `load` ends."""
    topics = {"Orders": "*", "Refunds": "*"}
    async with TransactionProducer("till", check=is_recorded):
        await Consumer("books", topics, ordered=BUG != "no-key").serve(book)


def check() -> int:
    """Print each difference between the tables with its send time; return the exit code."""
    recorded = dict(db.execute("SELECT event, time FROM recorded WHERE time NOT NULL"))
    booked: set[str] = set()
    problems = []
    for event, time in db.execute("SELECT event, time FROM booked ORDER BY rowid"):
        order, _, step = event.partition(" ")
        later = STEPS[STEPS.index(step) + 1 :] if step else ()
        if event in booked:
            problems.append(f"{time} {event} was booked twice")
        elif event not in recorded:
            problems.append(f"{time} {event} was booked, but never granted")
        elif any(f"{order} {each}" in booked for each in later):
            problems.append(f"{time} {event} was booked after a later step")
        booked.add(event)
    problems += [f"{recorded[e]} {e} was never booked" for e in recorded.keys() - booked]
    print(*sorted(problems)[:10], f"{len(recorded)} events, {len(problems)} wrong", sep="\n")
    return int(bool(problems))


if __name__ == "__main__":
    if BUG and BUG not in BUGS:
        sys.exit(f"BUG={BUG} is unknown. Give one of {', '.join(BUGS)}.")
    match sys.argv[1:]:
        case ["load"]:
            asyncio.run(load())
        case ["worker"]:
            asyncio.run(worker())
        case ["check"]:
            sys.exit(check())
        case _:
            sys.exit("Give one argument: load, worker or check.")

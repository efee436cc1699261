"""The program that `ledgermq chaos` runs if the user names none."""

import asyncio
import logging
import os
import sys
from contextlib import suppress
from pathlib import Path

from ledgermq import Admin, ClientError, Consumer, Producer
from ledgermq.base.tasks import cancel_all

from .plan import FAULTS_ENDED
from .record import INTERRUPTED

_TOPIC = "Drill"
_PAUSE_S = 0.02
_BACKLOG_S = 60


async def _run(ended: Path) -> int:
    """Send and consume until a file exists; return 1 if an acknowledged message is missing."""
    received: set[int] = set()

    async def consume(consumer: Consumer) -> None:
        async for message in consumer:
            received.add(int(message.body))

    async with Admin() as admin:
        await admin.create_topic(_TOPIC)
    async with Consumer("drill", _TOPIC, start="earliest") as consumer:
        consuming = asyncio.create_task(consume(consumer))
        sent, failed = await _send(ended)
        for _ in range(int(_BACKLOG_S / _PAUSE_S)):
            if sent <= received:
                break
            await asyncio.sleep(_PAUSE_S)
        await cancel_all(consuming)
    sys.stdout.write(
        f"The consumer got {len(sent & received):,} of {len(sent):,} acknowledged messages."
        f" Failed sends: {failed:,}.\n"
    )
    return int(not sent <= received)


async def _send(ended: Path) -> tuple[set[int], int]:
    """Return the acknowledged numbers, and how many sends have failed.

    Raises:
        ClientError: the send before the faults has failed, or the one after them.
    """
    sent, number = {1}, 1
    async with Producer("drill") as producer:
        await producer.send(_TOPIC, str(number))
        while not await asyncio.to_thread(ended.exists):
            number += 1
            with suppress(ClientError):
                await producer.send(_TOPIC, str(number))
                sent.add(number)
            await asyncio.sleep(_PAUSE_S)
        number += 1
        await producer.send(_TOPIC, str(number))
        sent.add(number)
    return sent, number - len(sent)


if __name__ == "__main__":
    # The client would warn about each fault.
    logging.getLogger("ledgermq").setLevel(logging.ERROR)
    try:
        sys.exit(asyncio.run(_run(Path(os.environ["LEDGERMQ_CHAOS_FOLDER"], FAULTS_ENDED))))
    except ClientError as e:
        sys.exit(f"The load has failed without any fault in effect: {e}")
    except KeyboardInterrupt:
        sys.exit(INTERRUPTED)

"""A worker that a story can kill: `CLASS ARGUMENTS NUMBER...`; the arguments are JSON.

It prints an empty line after its start, and the body of each handled message. SIGTERM stops it.
In a script, it prints their numbers, and hangs at those in the command.
"""

import asyncio
import json
import os
import sys
from itertools import count

import ledgermq

_SLOW_CALLS = 150
_calls = count()


async def handle(message: ledgermq.MessageExt) -> None:
    name, hanging = message.body.decode().partition(",")[0].lstrip("["), sys.argv[3:]
    is_slow = not hanging and next(_calls) < _SLOW_CALLS  # so that a kill finds messages in hand
    await asyncio.sleep(3600 if name in hanging else 0.2 * is_slow)
    os.write(1, f"{name}\n".encode())


async def main(kind: str, arguments: str) -> None:
    consumer = await getattr(ledgermq, kind)(**json.loads(arguments)).start()
    asyncio.get_running_loop().call_later(0.1, os.write, 1, b"\n")
    await consumer.serve(handle)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:3]))

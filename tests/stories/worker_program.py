"""A worker that a story can kill: `CLASS ARGUMENTS`, with the consumer's arguments as JSON.

It prints an empty line after its start, and the body of each handled message. SIGTERM stops it.
"""

import asyncio
import json
import os
import sys

import ledgermq


async def handle(message: ledgermq.MessageExt) -> None:
    await asyncio.sleep(0.2)  # so that a kill finds messages in hand
    os.write(1, message.body + b"\n")


async def main(kind: str, arguments: str) -> None:
    consumer = await getattr(ledgermq, kind)(**json.loads(arguments)).start()
    asyncio.get_running_loop().call_later(0.1, os.write, 1, b"\n")
    await consumer.serve(handle)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))

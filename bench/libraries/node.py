"""One `Node` with a counter: NUMBER ADDRESSES FOLDER IN_FLIGHT SECONDS [ENTRIES].

The leader submits entries of 128 bytes. After a second of warm-up it measures for SECONDS, and at
least until ENTRIES are applied, and prints its rate. It imports only what a user's program would.
"""

import asyncio
import json
import sys
import time

from ledgermq.dledger import Entry, Node

_BODY = bytes(128)


class Counter:
    """The number of entries."""

    count = 0

    def apply(self, _entry: Entry) -> int:
        """Count an entry."""
        self.count += 1
        return self.count

    def snapshot(self) -> bytes:
        """Return the number."""
        return b"%d" % self.count

    def restore(self, data: bytes) -> None:
        """Replace the number."""
        self.count = int(data)


async def main(
    me: str, addresses: str, folder: str, in_flight: str, seconds: str, entries: str = "0"
) -> None:
    """Run until the parent ends this process."""
    peers, state = {str(n): at for n, at in enumerate(addresses.split(","))}, Counter()

    async def submit() -> None:
        while True:
            await node.submit(_BODY)

    async def measure(_token: int) -> None:
        async with asyncio.TaskGroup() as callers:
            for _ in range(int(in_flight)):
                callers.create_task(submit())
            await asyncio.sleep(1)
            before, begin_s = state.count, time.perf_counter()
            await asyncio.sleep(float(seconds))
            while state.count < int(entries):  # noqa: ASYNC110 - `apply` must stay as it is
                await asyncio.sleep(0.1)
            rate = (state.count - before) / (time.perf_counter() - begin_s)
            print(json.dumps({"per_s": round(rate, 1), "entries": state.count}), flush=True)

    async with Node(me, peers, folder, state) as node:
        await node.while_leader(measure)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))

"""A fake cluster in another thread, for blocking clients."""

import asyncio
import threading
from collections.abc import Callable, Coroutine
from typing import Any

from .fake import FakeCluster


class Remote:
    """A fake cluster whose event loop runs in a separate thread."""

    def __init__(self, nodes: int = 1) -> None:
        self.loop = asyncio.new_event_loop()
        self.thread = threading.Thread(target=self.loop.run_forever)
        self.thread.start()
        self.cluster = self.do(lambda: FakeCluster.open(nodes=nodes))
        self.cluster.topics["T"] = 1
        self.nameserver = self.cluster.nameserver

    def do(self, work: Callable[[], Coroutine[Any, Any, Any]]) -> Any:
        return asyncio.run_coroutine_threadsafe(work(), self.loop).result(10)

    def put(self, *bodies: bytes) -> None:
        async def work() -> None:
            for body in bodies:
                self.cluster.put("T", 0, body)

        self.do(work)

    def close(self) -> None:
        self.do(self.cluster.close)
        self.loop.call_soon_threadsafe(self.loop.stop)
        self.thread.join(10)
        self.loop.close()

    def committed(self) -> int | None:
        return self.cluster.group.offsets.get(("cg", "T", 0))

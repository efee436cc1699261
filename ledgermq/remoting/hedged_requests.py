"""Asks servers with the same data in turn; a silent one causes only a short delay."""

import asyncio
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterable
from typing import Any

from ledgermq.base.errors import LedgerMQError
from ledgermq.base.tasks import cancel_all, start_task

from .command import RemotingCommand

# After this time without an answer, the next server is asked too.
PATIENCE_S = 0.3


async def ask_in_turn(
    addresses: Iterable[str],
    ask: Callable[[str], Coroutine[Any, Any, RemotingCommand]],
    patience_s: float = PATIENCE_S,
) -> AsyncGenerator[tuple[str, RemotingCommand | LedgerMQError]]:
    """Yield the addresses with their answers or errors, as they come.

    The next server is asked when the caller wants a further answer, or when the earlier servers
    are silent. Use it with `contextlib.aclosing`, which cancels the requests still under way.
    """

    async def outcome(address: str) -> RemotingCommand | LedgerMQError:
        try:
            return await ask(address)
        except LedgerMQError as e:
            return e

    left = list(addresses)
    waiting: dict[asyncio.Task[RemotingCommand | LedgerMQError], str] = {}
    try:
        while left or waiting:
            if left:
                address = left.pop(0)
                waiting[start_task(outcome(address))] = address
            done, _ = await asyncio.wait(
                waiting,
                timeout=patience_s if left else None,
                return_when=asyncio.FIRST_COMPLETED,
            )
            for task in done:
                yield waiting.pop(task), task.result()
    finally:
        await cancel_all(*waiting)

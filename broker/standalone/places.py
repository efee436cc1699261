"""Lets tasks wait until a position in the log is reached."""

import asyncio

from ledgermq.base.errors import StorageError


class Places:
    """Tasks that wait, each for a position."""

    def __init__(self) -> None:
        self._waiting: list[tuple[int, asyncio.Future[None]]] = []
        self._stopped = False

    async def wait(self, pos: int) -> None:
        """Wait until `reached` is called with this position or a later one.

        Raises:
            StorageError: the node stops before that.
        """
        if self._stopped:
            raise _stops()
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting.append((pos, waiter))
        await waiter

    def reached(self, pos: int) -> None:
        """Wake the tasks that wait for `pos` or an earlier position."""
        if not self._waiting:
            return
        due = [waiter for wanted, waiter in self._waiting if wanted <= pos]
        self._waiting = [w for w in self._waiting if w[0] > pos]
        for waiter in due:
            if not waiter.done():
                waiter.set_result(None)

    def nothing_behind(self, end: int) -> None:
        """Let tasks that wait for a position after `end` wait for `end`: the log ends there."""
        self._waiting = [(min(pos, end), waiter) for pos, waiter in self._waiting]

    def stop(self) -> None:
        """Fail all waiting tasks, and later ones."""
        self._stopped = True
        waiting, self._waiting = self._waiting, []
        for _, waiter in waiting:
            if not waiter.done():
                waiter.set_exception(_stops())


def _stops() -> StorageError:
    return StorageError("this broker stops")

"""Keeps a key's later messages behind its commits that are not confirmed yet."""

import asyncio
from collections import OrderedDict

from ledgermq.client.errors import SendTimeout

# A topic, and a key in it.
TopicKey = tuple[str, str]
# Its result is True when the earlier turns have left, and False after the timeout of a send.
Turn = asyncio.Future[bool]


class KeyTurns:
    """A queue of turns for each key with such a commit; other keys have none.

    A commit joins when its block ends, and leaves when it is confirmed or given up. A send joins
    only a queue that exists, and leaves as soon as it may start.

    Attributes:
        by_key: the turns, oldest first. Any thread may test whether it has a key.
    """

    def __init__(self) -> None:
        self.by_key: dict[TopicKey, OrderedDict[Turn, None]] = {}

    def join(self, key: TopicKey) -> Turn:
        """Return the turn of a commit; call `leave` afterwards. Without a key it never waits."""
        turn: Turn = asyncio.get_running_loop().create_future()
        if key not in self.by_key:
            turn.set_result(True)
        if key[1]:
            self.by_key.setdefault(key, OrderedDict())[turn] = None
        return turn

    def leave(self, key: TopicKey, turn: Turn) -> None:
        """Remove a turn, and start the next one."""
        if (turns := self.by_key.get(key)) is None:
            return
        del turns[turn]
        if turns:
            _end_wait(next(iter(turns)), has_come=True)
        else:
            del self.by_key[key]

    async def wait_while_advancing(self, key: TopicKey, turn: Turn, timeout_ms: int) -> None:
        """Wait for the turn of a commit, unless one earlier turn takes the whole timeout."""
        first = None
        while not turn.done() and first is not (first := next(iter(self.by_key[key]))):
            await asyncio.wait([turn], timeout=timeout_ms / 1000)

    def wait(self, key: TopicKey, timeout_ms: int) -> Turn:
        """Return the turn of a send, which leaves by itself; it may be cancelled."""
        turn = self.join(key)
        timer = asyncio.get_running_loop().call_later(timeout_ms / 1000, _end_wait, turn)

        def leave(_: Turn) -> None:
            timer.cancel()
            self.leave(key, turn)

        turn.add_done_callback(leave)
        return turn


def overdue(key: TopicKey, timeout_ms: int) -> SendTimeout:
    """Return the error of a send whose turn has not come."""
    detail = f"it must follow a transaction of the key {key[1]!r} whose commit is not confirmed yet"
    return SendTimeout(key[0], timeout_ms, detail, maybe_stored=False)


def _end_wait(turn: Turn, *, has_come: bool = False) -> None:
    if not turn.done():
        turn.set_result(has_come)

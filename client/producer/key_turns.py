"""Keeps a key's later messages behind its commits whose first attempt has failed."""

import asyncio
from collections import Counter, OrderedDict
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import takewhile

from ledgermq.client.errors import SendTimeout

# A topic, and a key in it.
TopicKey = tuple[str, str]


class Turn:
    """The place of a commit or a send among those of its key.

    Attributes:
        has_come: its result is True when the request may go, and False after a send's timeout.
        is_repeated: an attempt of this commit has failed, so it holds its key.
    """

    __slots__ = "has_come", "is_repeated", "key"

    def __init__(self, key: TopicKey) -> None:
        self.key, self.is_repeated = key, False
        self.has_come: asyncio.Future[bool] = asyncio.get_running_loop().create_future()

    def end_wait(self, *, has_come: bool = False) -> None:
        """Set the result, unless the turn has one."""
        if not self.has_come.done():
            self.has_come.set_result(has_come)


class KeyTurns:
    """A queue of turns for each key that has a commit under way.

    First attempts go out together, in their order, so a busy key is as fast as any other. A commit
    that must be repeated waits for all earlier turns, and all later ones wait for it.

    Attributes:
        held: the number of repeated commits by key. Any thread may test whether it has a key.
    """

    def __init__(self) -> None:
        self.held = Counter[TopicKey]()
        self._queues: dict[TopicKey, OrderedDict[Turn, None]] = {}
        self._leaving: list[Turn] | None = None

    def join(self, key: TopicKey) -> Turn:
        """Return the turn of a commit; call `leave` afterwards. Without a key it never waits."""
        turn = Turn(key)
        if key not in self.held:
            turn.end_wait(has_come=True)
        if key[1]:
            self._queues.setdefault(key, OrderedDict())[turn] = None
        return turn

    def hold(self, turn: Turn) -> None:
        """Let a commit that is repeated wait for the earlier turns, and hold the later ones."""
        if turn.is_repeated or (turns := self._queues.get(turn.key)) is None:
            return
        turn.is_repeated = True
        self.held[turn.key] += 1
        if turn.has_come.done() and turn is not next(iter(turns)):
            turn.has_come = asyncio.get_running_loop().create_future()

    def leave(self, turn: Turn) -> None:
        """Remove a turn, and start those that have waited only for it."""
        if self._leaving is not None:
            self._leaving.append(turn)
            return
        if (turns := self._queues.get(key := turn.key)) is None:
            return
        del turns[turn]
        if turn.is_repeated:
            self.held[key] -= 1
            if not self.held[key]:
                del self.held[key]
            for later in takewhile(lambda one: not one.is_repeated, turns):
                later.end_wait(has_come=True)
        if turns:
            next(iter(turns)).end_wait(has_come=True)
        else:
            del self._queues[key]

    @contextmanager
    def kept(self) -> Iterator[None]:
        """Let turns leave only at the end of the block, so that no waiting one starts in it."""
        self._leaving = leaving = list[Turn]()
        try:
            yield
        finally:
            self._leaving = None
            for turn in leaving:
                self.leave(turn)

    async def wait_while_advancing(self, turn: Turn, timeout_ms: int) -> None:
        """Wait for the turn of a commit, unless one earlier turn takes the whole timeout."""
        turns, first = self._queues[turn.key], None
        while not turn.has_come.done() and first is not (first := next(iter(turns))):
            await asyncio.wait([turn.has_come], timeout=timeout_ms / 1000)

    def wait(self, key: TopicKey, timeout_ms: int) -> asyncio.Future[bool]:
        """Return `has_come` of a send's turn, which leaves by itself; it may be cancelled."""
        turn = self.join(key)
        timer = asyncio.get_running_loop().call_later(timeout_ms / 1000, turn.end_wait)

        def leave(_: object) -> None:
            timer.cancel()
            self.leave(turn)

        turn.has_come.add_done_callback(leave)
        return turn.has_come


def overdue(key: TopicKey, timeout_ms: int) -> SendTimeout:
    """Return the error of a request whose turn has not come."""
    detail = f"it must follow a transaction of the key {key[1]!r} whose commit is not confirmed yet"
    return SendTimeout(key[0], timeout_ms, detail, maybe_stored=False)

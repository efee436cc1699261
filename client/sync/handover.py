"""Passes the sends of many threads to an event loop and back, with few switches of threads.

A thread that is woken while another one has the GIL must sleep and be woken a second time. So the
loop is woken once for many jobs, and senders whose sends end together wake each other in turn.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine
from contextlib import suppress
from contextvars import Context, copy_context
from functools import partial
from itertools import pairwise
from typing import Any, Final

from ledgermq.base.logger import get_logger
from ledgermq.client.connection.thread_call import Signal, ThreadCall

log = get_logger(__name__)

# The time for each thread of a round to wake the next one. After a round's time the loop wakes the
# rest, because a thread has been interrupted, or another one computes and keeps the GIL.
_TURN_S: Final = 0.0002
_ROUND_S: Final = 0.001
# From so many sends that end together on, a further one is cheaper in the loop than on a link.
_CROWD: Final = 8
# With fewer other sends in progress, a round costs more than it saves.
_FEW: Final = 3


class Turn:
    """The `Signal` of a sender, which may have to wake the next one of its round."""

    def __init__(self, handover: Handover, signal: Signal) -> None:
        self._handover = handover
        self.signal = signal
        self.pass_on: Callable[[], None] | None = None

    def set(self) -> None:
        """End the wait soon; runs in the event loop."""
        self._handover.end_send(self)

    def wait(self) -> None:
        """Block until it is this thread's turn."""
        self.signal.wait()
        if pass_on := self.pass_on:
            pass_on()


class Handover:
    """Threads call only `schedule`. It takes no lock, which Ctrl-C could leave locked.

    Attributes:
        is_crowded: many threads are sending.
    """

    def __init__(self, name: str, loop: asyncio.AbstractEventLoop) -> None:
        self._name, self._loop = name, loop
        self.is_crowded = False
        self._jobs: deque[tuple[Context, Callable[..., None], tuple[object, ...]]] = deque()
        self._will_run_jobs = False
        self._sends = 0
        self._ended: list[Turn] = []
        # The senders of each running round and its timer, by its first sender.
        self._rounds: dict[Turn, tuple[list[Turn], asyncio.TimerHandle]] = {}

    def schedule(self, callback: Callable[..., None], *arguments: object) -> None:
        """Run a callback in the loop, after those that were scheduled before."""
        self._jobs.append((copy_context(), callback, arguments))
        if self._will_run_jobs:
            return
        try:
            self._will_run_jobs = True
            self._wake_loop(self._run_jobs)
        except BaseException:  # Ctrl-C; other threads may already rely on this wake-up
            self._will_run_jobs = False
            self._wake_loop(self._run_jobs)
            raise

    def _wake_loop(self, callback: Callable[..., None], *arguments: object) -> None:
        with suppress(RuntimeError):  # another thread has just closed the loop
            self._loop.call_soon_threadsafe(callback, *arguments)

    def _run_jobs(self) -> None:
        self._will_run_jobs = False
        for _ in range(len(self._jobs)):
            context, callback, arguments = self._jobs.popleft()
            try:
                context.run(callback, *arguments)
            except Exception:
                log.exception("%s: a callback has failed", self._name)

    def start_send[T](self, call: ThreadCall[T], work: Coroutine[Any, Any, T]) -> None:
        """Start a call whose signal is a `Turn`."""
        self._sends += 1
        call.start(work)

    def end_send(self, turn: Turn) -> None:
        """Wake a sender: at once if there are few, otherwise in a round."""
        self._sends -= 1
        if not self._ended:
            if self._sends < _FEW:
                self.is_crowded = False
                turn.signal.set()
                return
            self._loop.call_soon(self._start_round)
        self._ended.append(turn)

    def _start_round(self) -> None:
        turns, self._ended = self._ended, []
        self.is_crowded = len(turns) + self._sends >= _CROWD
        if len(turns) > 1:
            for turn, following in pairwise(turns):
                turn.pass_on = following.signal.set
            turns[-1].pass_on = partial(self._wake_loop, self._end_round, turns[0])
            time_s = _ROUND_S + _TURN_S * len(turns)
            self._rounds[turns[0]] = turns, self._loop.call_later(time_s, self._end_round, turns[0])
            self._will_run_jobs = True  # so the next sends of these threads are one batch again
        turns[0].signal.set()

    def _end_round(self, first: Turn) -> None:
        if running := self._rounds.pop(first, None):
            turns, timer = running
            timer.cancel()
            _wake_all(turns)
            self._run_jobs()

    def stop_loop(self) -> None:
        """Stop the loop, after the start of all sends that threads wait for."""
        self._run_jobs()
        self._loop.stop()

    def close(self) -> None:
        """Wake all senders whose sends have ended, because the loop has stopped."""
        _wake_all(self._ended)
        for turns, _ in self._rounds.values():
            _wake_all(turns)
        self._jobs.clear()


def _wake_all(turns: list[Turn]) -> None:
    for turn in turns:
        turn.pass_on = None
        turn.signal.set()

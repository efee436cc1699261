"""Waits until old brokers have delivered their messages, and shows the progress."""

import asyncio
from collections.abc import Awaitable, Callable, Collection

from ledgermq.admin import output
from ledgermq.admin.cluster.remaining import Remaining
from ledgermq.admin.command import CommonOptions
from ledgermq.base.clock import mono_ms
from ledgermq.client.admin.connections import connections_of
from ledgermq.client.admin.session import Session
from ledgermq.client.errors import AdminError

# Producers refresh their routes every 30 s, and use the cached route until then.
OLD_ROUTES_MS = 35_000
ROUND_S = 5.0
# Ten minutes: enough for the restart of a broker.
MAX_FAILED_ROUNDS = 120


class Draining:
    """One wait; create it when the routes have changed.

    Args:
        common: the command's options.
        where: names the old brokers in the output.
        abandon: the consumer groups whose backlog does not count.
    """

    def __init__(
        self, common: CommonOptions, session: Session, where: str, abandon: Collection[str] = ()
    ) -> None:
        self._common, self._session, self._where, self._abandon = common, session, where, abandon
        self._changed_ms = mono_ms()
        self._shown: list[str] | None = None
        self._named: set[str] = set()

    def routes_changed(self) -> None:
        """Start the time again for which producers may use an old route."""
        self._changed_ms = mono_ms()

    async def outlast_old_routes(self) -> None:
        """Wait until every producer has refreshed its route."""
        await asyncio.sleep(max(self._changed_ms + OLD_ROUTES_MS - mono_ms(), 0) / 1000)

    async def until_rerouted(self, look: Callable[[], Awaitable[Remaining]]) -> None:
        """Like `until_empty`, but only until no producer can have an old route."""
        await self._until(look, lambda _before, now: now is not None)

    async def until_empty(self, look: Callable[[], Awaitable[Remaining]]) -> None:
        """Call `look` in rounds, until nothing is left and no producer can have an old route.

        Raises:
            AdminError: `MAX_FAILED_ROUNDS` rounds in a row have failed.
        """
        await self._until(look, _is_quiet)

    async def _until(
        self,
        look: Callable[[], Awaitable[Remaining]],
        is_done: Callable[[Remaining | None, Remaining | None], bool],
    ) -> None:
        before, failures = None, 0
        while True:
            try:
                left, failures = await self.show(await look()), 0
            except AdminError as e:  # an election, or a name server that is restarted
                failures += 1
                if failures >= MAX_FAILED_ROUNDS:
                    raise
                output.warn(f"{e.problem}; retrying")
                left = None
            if mono_ms() - self._changed_ms >= OLD_ROUTES_MS and is_done(before, left):
                return
            before = left
            await asyncio.sleep(ROUND_S)

    async def show(self, left: Remaining) -> Remaining:
        """Print what is left if it has changed; return the part that counts."""
        left = left.without(self._abandon)
        if left.lines() != self._shown:
            self._shown = left.lines()
            self._common.progress(*(self._shown or [f"Nothing is left at {self._where}."]))
        for group, count in sorted(left.unread.items()):
            if (
                count
                and group not in self._named
                and not await connections_of(self._session, group)
            ):
                self._named.add(group)
                output.warn(
                    f"the consumer group {group} has no consumer. Start one, or give up its"
                    f" messages at {self._where}: --abandon {group}"
                )
        return left


def _is_quiet(before: Remaining | None, now: Remaining | None) -> bool:
    """Whether no message is left, and none has arrived since the last round."""
    if before is None or now is None:
        return False
    return before.is_empty and now.is_empty and before.stored == now.stored

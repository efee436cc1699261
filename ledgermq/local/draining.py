"""Waits until a running consumer has finished its messages, for `testing.drain`."""

import asyncio
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final, override

from ledgermq.base.errors import LedgerMQError, PeerError
from ledgermq.client.admin.admin import Admin
from ledgermq.client.consumer.handlers.retry_rules import summary
from ledgermq.client.consumer.push_consumer import Consumer
from ledgermq.client.consumer.simple_consumer import SimpleConsumer
from ledgermq.client.errors import BrokerRefused
from ledgermq.client.hooks import Hooks
from ledgermq.remoting.codes import ResponseCode
from ledgermq.remoting.message import MessageExt
from ledgermq.remoting.names import RETRY_PREFIX

from . import TrialError

_PAUSE_S: Final = 0.05
# A leader may need some time to find the messages of a lite consumer behind those of other names.
_SEARCH_S: Final = 0.3


class Draining(Hooks):
    """Create it before the consumer runs; as one of its hooks, it sees the handler's exceptions."""

    def __init__(self, consumer: Consumer | SimpleConsumer) -> None:
        self._consumer = consumer
        self._last_error: Exception | None = None
        consumer._runner.work.add_hook(self)

    @override
    @contextmanager
    def handling(self, group: str, message: MessageExt) -> Iterator[None]:
        try:
            yield
        except Exception as e:
            self._last_error = e
            raise

    async def wait(self, has_ended: Callable[[], bool], timeout_s: float) -> None:
        """Wait for two equal readings without a lag: a retry can change its queue during one."""
        consumer, end_s, last = self._consumer, time.monotonic() + timeout_s, None
        instance = consumer._runner.work.inbox.instance
        admin = Admin(instance.name_servers.text)
        admin._keys, admin._tls = instance.transport.keys, instance.transport.tls or False
        async with admin:
            while not has_ended():
                try:
                    lag = await self._lag(admin)
                    state = f"has {lag} unfinished messages"
                except LedgerMQError as e:  # as during a failover
                    if refusal := _missing_right(e):
                        raise TrialError(
                            f"drain reads the lag of the consumer group {consumer.group}, and that"
                            f" was refused: {refusal}. Give the test's user that right."
                        ) from e
                    lag, state = None, f"has an unknown lag ({e})"
                stats = consumer.stats
                is_idle = lag == 0 and consumer._runner.runs and not stats.in_progress
                if is_idle and stats == last:
                    return
                if time.monotonic() > end_s:
                    raise TrialError(
                        f"After {timeout_s:g} s, the consumer group {consumer.group} {state}:"
                        f" {stats}. {self._advice()}"
                    ) from self._last_error
                last = stats if is_idle else None
                await asyncio.sleep(_PAUSE_S)

    def _advice(self) -> str:
        if self._last_error is None:
            return "The handler has raised no exception. Look at the log, or raise timeout=."
        return f"The handler's last exception was {summary(self._last_error)}"

    async def _lag(self, admin: Admin) -> int:
        consumer, group = self._consumer, self._consumer.group
        if isinstance(consumer, Consumer):
            await consumer._member.commit_all(consumer._timeout_ms)  # or only every 5 s
            names = [*consumer._member.subscriptions]
        else:
            names = [*consumer._pops._subscriptions]
        # The group's lag includes the topics that this consumer does not read.
        own = {*names, RETRY_PREFIX + group, *(f"{RETRY_PREFIX}{group}_{name}" for name in names)}
        queues = [one for one in await admin.lag(group) if one.queue.topic in own]
        lag = sum(queue.lag for queue in queues)
        if not lag or isinstance(consumer, Consumer) or consumer._pops.names is None:
            return lag
        # The lag of a lite group includes the names that this consumer has not subscribed.
        if leased := sum(queue.in_flight for queue in queues):
            return leased
        found = await consumer.receive(1, timeout=_SEARCH_S)
        for message in found:
            await consumer.change_invisible(message, 0, failed=False)
        return len(found)


def _missing_right(error: BaseException | None) -> str:
    """Return the server's remark, if a missing right or account has caused an error."""
    while error is not None:
        if (
            isinstance(error, PeerError | BrokerRefused)
            and error.code == ResponseCode.NO_PERMISSION
        ):
            return error.remark.rstrip(".")
        error = error.__cause__
    return ""

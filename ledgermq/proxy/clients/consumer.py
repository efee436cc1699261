"""A gRPC consumer: its subscriptions, and the messages that it is handling."""

import asyncio
import weakref
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Final, override

from ledgermq.base.clock import mono_ms, wall_ms
from ledgermq.base.logger import get_logger
from ledgermq.base.tasks import gather
from ledgermq.client.consumer.pop.renewal import Held, RenewalQueue
from ledgermq.client.consumer.pop.subscribed_names import SubscribedNames
from ledgermq.client.subscription import Subscription
from ledgermq.proxy.client_settings import LITE_PUSH, PUSH
from ledgermq.proxy.config import ProxyConfig
from ledgermq.proxy.receipts import (
    RELEASE_MS,
    Receipt,
    longest_renewal_ms,
    new_renewals,
    renew_last,
)
from ledgermq.proxy.schema import pb
from ledgermq.remoting.command import RemotingCommand
from ledgermq.remoting.connection import Connection, HandlerResult

from .client import Client, End, check_topic_count
from .inherited_leases import InheritedLeases
from .prefetch import Pace, drain_ms
from .shared import Shared
from .traits import Traits

log = get_logger(__name__)

# A consumer's messages are not renewed after this time without a call; with a stream, the second.
_MISSED_HEARTBEAT_MS: Final = (15_000, 35_000)
# The number of messages that the warning about a vanished consumer names.
_MAX_NAMED: Final = 8
# A consumer that has sent no names after this time has started at another mqproxy.
_MAX_START_MS: Final = 15_000

# The handlers for brokers' requests to a consumer, by request code.
ConsumerHandlers = Mapping[int, Callable[["Consumer", Connection, RemotingCommand], HandlerResult]]


class Consumer(Client):
    """A member of a consumer group; it has no connection of its own, and no timer while it waits.

    Attributes:
        calls: sends requests to leaders on the shared connections.
        subscriptions: by topic.
        is_ordered: its consumer group is a FIFO group.
        kind: its client type; 0 while this mqproxy has not seen its settings.
        has_sent_names: a lite consumer has completed a change of its names.
        largest_batch: the most messages that it has asked for in a group by key.
        pace: how fast it acknowledges.
        is_bulky: the last response to its pops was large, so the next one must delay nobody else.
        created_ms: the time of its first call, in ms since 1970.
        stack_traces: the requests for its thread stacks that wait for a response, by nonce.
        on_close: ends each of its pops that waits for a response.
        is_closed: it has been dropped, and must take no further message.
        renewal_queue: runs the renewals of all consumers.
        renewals: the messages that a push consumer is handling.
        inherited: the leases that it has received through another mqproxy.
    """

    def __init__(
        self,
        client_id: str,
        traits: Traits,
        group: str,
        config: ProxyConfig,
        shared: Shared,
        renewal_queue: RenewalQueue,
        handlers: ConsumerHandlers,
    ) -> None:
        super().__init__(client_id, traits, group, shared)
        self.calls = shared.upstream.calls
        self.subscriptions: dict[str, Subscription] = {}
        self.is_ordered = self.is_bulky = self.has_sent_names = self._has_received = False
        self.kind = self.largest_batch = 0
        self._names: SubscribedNames | None = None
        self.created_ms = wall_ms()
        self.stack_traces: dict[str, asyncio.Future[str]] = {}
        self.renewal_queue = renewal_queue
        self.renewals = new_renewals(self.calls, config, renewal_queue, self.is_alive)
        self.pace = Pace()
        self.inherited = InheritedLeases(self, config, self.is_alive)
        self._config = config
        self.on_close: set[Callable[[], None]] = set()
        self.is_closed = False
        self._handlers = handlers

    @property
    def upgrade(self) -> str:
        """See `Traits.upgrade`, which concerns only push consumers."""
        return self.traits.upgrade if self.kind in (PUSH, LITE_PUSH) else ""

    @property
    def never_popped(self) -> bool:
        """Whether it is a simple consumer whose program has asked this mqproxy for no message."""
        return not self._has_received and self.kind not in (PUSH, LITE_PUSH)

    @property
    def would_lose_assignment(self) -> bool:
        """See `Traits.loses_early_assignments`."""
        is_affected = self.traits.loses_early_assignments and self.kind == LITE_PUSH
        is_running = self.has_sent_names or self.largest_batch > 0
        return is_affected and not is_running and wall_ms() - self.created_ms < _MAX_START_MS

    def serve(self, connection: Connection, command: RemotingCommand) -> HandlerResult:
        """Handle a broker's request."""
        return self._handlers[command.code](self, connection, command)

    def is_alive(self) -> bool:
        """Whether its heartbeats arrive; a client without a connection may still be working."""
        return mono_ms() - self._last_call_ms < _MISSED_HEARTBEAT_MS[bool(self.streams)]

    def subscribe(self, subscriptions: Iterable[Subscription]) -> None:
        """Register new and changed subscriptions."""
        new: dict[str, Subscription] = {}
        for s in subscriptions:
            old = self.subscriptions.get(s.topic)
            if old is None or (old.expression, old.kind) != (s.expression, s.kind):
                new[s.topic] = s
        if new and not self.is_closed:
            added = sum(topic not in self.subscriptions for topic in new)
            check_topic_count(len(self.subscriptions) + added)
            self.subscriptions |= new
            self.shared.watches.wake(self)
            self.shared.roster.register(self)

    def note_receive(self) -> None:
        """Tell the brokers at its first receive that its filters count."""
        if self.never_popped and not self.is_closed:
            self.shared.roster.register(self)
        self._has_received = True

    def names_in(self, topic: str) -> SubscribedNames:
        """Return the names of a lite consumer, which has one topic."""
        if self._names is None or self._names.topic != topic:
            on_lost = partial(_report_lost, weakref.ref(self))
            self._names = SubscribedNames(self.calls, self.group, topic, self.id, on_lost)
        return self._names

    def _release_ms(self, unsettled: list[Held[Receipt]]) -> int:
        """Return when other consumers may get the messages of one that has reported its end."""
        if self.traits.drains_first or not (self.is_ordered and unsettled):
            return RELEASE_MS
        needed_ms = drain_ms([mono_ms() - held.received_ms for held in unsettled])
        return self._config.default_invisible_time_mills + needed_ms

    @override
    async def close(self, end: End) -> None:
        self.is_closed = True
        for end_pop in list(self.on_close):
            end_pop()
        self.shared.watches.forget(self)
        unsettled = [held for held in self.renewals if held.is_handled]
        self.renewals.remove_all()
        hands_over = end is End.STOP and self.is_alive()
        if not hands_over:
            await self.inherited.close(hands_over=False)
        receipts = [await held.current() for held in unsettled]
        if end is End.SHUTDOWN:
            await renew_last(self.calls, receipts, self._release_ms(unsettled))
        elif hands_over:
            lasting = [receipt for receipt in receipts if receipt.outlasts_renewals]
            own = renew_last(
                self.calls, lasting, longest_renewal_ms(self._config), is_released=False
            )
            await gather(own, self.inherited.close(hands_over=True))
        elif end is End.SILENT and receipts:
            # A message that crashes its consumer would otherwise return for ever, unnoticed.
            log.warning(
                "%s of consumer group %s has vanished while it was handling %d messages. Unless it"
                " has settled them through another mqproxy, they return without using up a retry."
                " If this repeats, one of them may crash the consumer: %s",
                self.id,
                self.group,
                len(receipts),
                "; ".join(receipt.place() for receipt in receipts[:_MAX_NAMED]),
            )
        if end is End.SHUTDOWN and self._names:
            await self._names.leave()
        await self.shared.roster.unregister(self, may_continue=end is not End.SHUTDOWN)


def _report_lost(reference: weakref.ref[Consumer], name: str) -> None:
    if (client := reference()) is not None and client.streams:
        command = pb.TelemetryCommand()
        command.notify_unsubscribe_lite_command.lite_topic = name
        client.streams[-1].send(command.SerializeToString())

"""What mqproxy knows about every gRPC client, whether it sends or consumes."""

from abc import ABC, abstractmethod
from enum import Enum
from typing import Final

from ledgermq.base.clock import mono_ms
from ledgermq.proxy.http2.call import Call
from ledgermq.proxy.status import Code, Rejection

from .shared import Shared
from .traits import Traits

# Clients send a heartbeat every 10 to 30 s, and have a Telemetry stream unless they reconnect.
_SILENT_MS: Final = 90_000
# Maximum number of topics that one client may publish or subscribe to.
MAX_TOPICS: Final = 10_000


class End(Enum):
    """Why a client is dropped, and what becomes of its messages; none of them counts as failed."""

    SHUTDOWN = "the client has shut down: they are redelivered soon"
    STOP = "mqproxy stops: they are renewed once more, to be settled through another one"
    SILENT = "the client has vanished: their invisible time runs out"
    OTHER = "the client may still be handling them: their invisible time runs out"


class Client(ABC):
    """One gRPC client in one role.

    Attributes:
        id: the id that the client reports.
        traits: how its library behaves.
        language: its programming language.
        group: its consumer group; "" for a producer.
        shared: the connections of its account; after their failure, new clients get others.
        keys: the keys of that account.
        streams: its Telemetry streams; the last one gets the requests of brokers.
        has_failed: a background job of its own connections has failed, so it must be replaced.
    """

    def __init__(self, client_id: str, traits: Traits, group: str, shared: Shared) -> None:
        self.id, self.traits, self.language = client_id, traits, traits.language
        self.group = group
        self.shared = shared
        self.keys = shared.keys
        self.streams: list[Call] = []
        self.has_failed = False
        self._last_call_ms = mono_ms()

    def touch(self) -> None:
        """Record that the client is alive."""
        self._last_call_ms = mono_ms()

    def is_silent(self, now_ms: int) -> bool:
        """Whether the client has no Telemetry stream and has made no call for a long time."""
        return not self.streams and now_ms - self._last_call_ms > _SILENT_MS

    def add_stream(self, stream: Call) -> None:
        """Make a Telemetry stream the one that gets the requests of brokers."""
        self.streams = [*(other for other in self.streams if other is not stream), stream]

    def remove_stream(self, stream: Call) -> None:
        """Forget a Telemetry stream that has ended."""
        self.streams.remove(stream)
        self.update_registration()

    def update_registration(self) -> None:  # noqa: B027 (only producers need it)
        """Follow a change of the client's streams or rights."""

    @abstractmethod
    async def close(self, end: End) -> None:
        """Unregister from the brokers."""


def check_topic_count(count: int) -> None:
    """Reject a client with too many topics."""
    if count > MAX_TOPICS:
        reason = f"the client uses {count} topics; the limit is {MAX_TOPICS}. Use several clients"
        raise Rejection(Code.BAD_REQUEST, reason)

"""The connections that all clients of one account share, so that a leader can batch their requests.

mqproxy signs each request with the keys of the account, so brokers check each client's rights.
"""

import asyncio
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from typing import Final

from ledgermq.base.clock import mono_ms
from ledgermq.base.net.tls.contexts import ClientTls
from ledgermq.base.tasks import Tasks, cancel_all, gather
from ledgermq.client.errors import ClientError
from ledgermq.client.routing.instance import Identity, Instance
from ledgermq.client.routing.route_table import TopicRoute
from ledgermq.proxy.config import ProxyConfig
from ledgermq.proxy.upstream import Upstream
from ledgermq.remoting.acl.credentials import Credentials

from .roster import Roster
from .watches import Watches

# A larger request of a producer uses the client's own connection. On a shared one it would delay
# other clients, and a broker would close that connection if the request exceeded its limits.
MAX_SHARED_REQUEST_BYTES: Final = 64 << 10
# After a larger response, a consumer's next pop uses `Shared.bulk`.
MAX_SHARED_RESPONSE_BYTES: Final = 256 << 10
# A broker may still respond to a cancelled pop; the connections stay open this long to release it.
_LATE_POP_MS: Final = 300
_LOOKUP_MS: Final = 3000


class Shared:
    """The connections of one account.

    Attributes:
        keys: the keys of the account.
        upstream: carries sends, pops and acks.
        bulk: carries the pops that are likely to get large responses.
        roster: registers the consumers.
        watches: tell waiting simple consumers about messages in their other sources.
        has_failed: a background job has failed, so new connections must replace these.
        users: the number of clients that may use the connections, including closing ones.
        cancelled_ms: when a pop was last cancelled, on the clock of `mono_ms`.
        jobs: the requests that outlast their calls.
    """

    def __init__(
        self,
        config: ProxyConfig,
        tls: ClientTls | None,
        keys: Credentials | None,
        consumer_codes: Collection[int],
        on_route: Callable[[TopicRoute], None],
    ) -> None:
        def follow(route: TopicRoute) -> None:
            self.roster.follow_routes()
            self.watches.wake_all()
            on_route(route)

        self.keys = keys
        connect = partial(
            Instance,
            "mqproxy",
            config.name_servers,
            tls=tls or False,
            keys=keys,
            on_failure=self._fail,
        )
        self.upstream = Upstream(connect(on_route=follow))
        # With an identity it has connections of its own.
        self.bulk = Upstream(connect(identity=Identity("mqproxy", "PYTHON")))
        self.roster = Roster(self.upstream, tls, consumer_codes)
        self.watches = Watches(self.upstream.instance)
        self.has_failed = False
        self.users = self.cancelled_ms = 0
        self.jobs = Tasks()
        self._preparing: asyncio.Task[None] | None = None

    def for_pop(self, topic: str, *, is_bulky: bool) -> Upstream:
        """Return the connections for a pop; never ones that would first need a name server."""
        return self.bulk if is_bulky and self.bulk.ready_route(topic) else self.upstream

    def prepare_bulk(self, topic: str) -> None:
        """Have `bulk` look up a topic, unless it knows the route or looks up another one."""

        async def look_up() -> None:
            with suppress(ClientError):
                await self.bulk.open(_LOOKUP_MS)
                await self.bulk.route(topic, _LOOKUP_MS)

        if not self.bulk.ready_route(topic) and (not self._preparing or self._preparing.done()):
            self._preparing = self.bulk.instance.spawn("route lookup", look_up())

    def _fail(self) -> None:
        self.has_failed = True

    async def close(self) -> None:
        """Close the connections; call it when all users are closed."""
        await self.roster.close()
        await cancel_all(self._preparing)
        await asyncio.sleep((self.cancelled_ms + _LATE_POP_MS - mono_ms()) / 1000)
        await gather(*self.jobs)
        await gather(self.upstream.close(), self.bulk.close())

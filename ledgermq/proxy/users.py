"""Reads the users that sign gRPC calls from the brokers, and keeps them current."""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from ledgermq.base.clock import mono_ms
from ledgermq.base.errors import LedgerMQError
from ledgermq.base.log_once import LogOnce
from ledgermq.base.logger import get_logger
from ledgermq.base.single_flight import SingleFlight
from ledgermq.base.tasks import cancel_all, gather, shielded, start_task
from ledgermq.client.admin import users
from ledgermq.client.admin.session import Session
from ledgermq.client.errors import AdminError
from ledgermq.remoting.acl.users import MAX_USERS, User, checked_rule, new_user
from ledgermq.remoting.names import LEADER_ID

from .status import Code, Rejection

log = get_logger(__name__)

# Per request; after it the next node of the broker group is asked.
TIMEOUT_MS: Final = 1000
# Known users are read again this often, and an unknown name is not asked for again sooner.
_REFRESH_MS: Final = 1000
# A user is forgotten after this time without a call; silent clients are dropped earlier.
_IDLE_MS: Final = 120_000
_MAX_LOOKUPS: Final = 1000


class UserCache:
    """A copy of the users that have made calls recently.

    Only a user's first call waits for a broker. While no broker responds, the copy stays as it is.

    Attributes:
        users: by name.
    """

    def __init__(
        self,
        session: Session,
        cluster: str,
        on_change: Callable[[str], None],
        in_use: Callable[[], Iterable[str]],
    ) -> None:
        """Create an empty cache.

        Args:
            session: sends the requests, signed as a Super user.
            cluster: the cluster whose brokers are asked; if it has no broker, all brokers are.
            on_change: is called with the name of a known user that was changed or deleted.
            in_use: returns the names that have open calls.
        """
        self.users: dict[str, User] = {}
        self._on_change = on_change
        self._in_use = in_use
        self._session = session
        self._cluster = cluster
        self._used_ms: dict[str, int] = {}
        self._unknown_until_ms: dict[str, int] = {}
        self._lookups: dict[str, asyncio.Task[None]] = {}
        # The addresses of each broker group, its leader's first.
        self._groups: Sequence[Sequence[str]] = ()
        self._locate = SingleFlight(self._find_brokers)
        self._once = LogOnce(log, again_ms=60_000)
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Refresh the users in the background."""
        self._task = start_task(self._keep_current())

    async def close(self) -> None:
        """Stop all requests."""
        tasks = [*filter(None, [self._task]), *self._lookups.values()]
        await cancel_all(*tasks)
        await self._session.close()

    def touch(self, name: str) -> bool:
        """Record a call of a user; return False if `load` must find out whether it exists."""
        if name in self.users:
            self._used_ms[name] = mono_ms()
            return True
        return mono_ms() < self._unknown_until_ms.get(name, 0)

    async def load(self, name: str) -> None:
        """Read a user that is not in `users`; concurrent calls share the request.

        Raises:
            Rejection: no broker responds, or too many names are being looked up.
        """
        if name not in self._lookups:
            if len(self._lookups) >= _MAX_LOOKUPS:
                raise Rejection(Code.TOO_MANY_REQUESTS, "too many users are being looked up")
            task = self._lookups[name] = start_task(self._look_up(name))
            task.add_done_callback(lambda done: done.cancelled() or done.exception())
        await shielded(self._lookups[name])

    async def _look_up(self, name: str) -> None:
        try:
            if not self.users:  # otherwise the background task keeps the addresses current
                await self._locate.run()
            user = await self._read(name)
        except LedgerMQError as e:
            self._report(e)
            raise Rejection(Code.INTERNAL_SERVER_ERROR, f"mqproxy cannot read users: {e}") from e
        finally:
            del self._lookups[name]
        if user is not None:
            self.users[name], self._used_ms[name] = user, mono_ms()
            return
        if len(self._unknown_until_ms) >= MAX_USERS:
            self._unknown_until_ms.clear()
        self._unknown_until_ms[name] = mono_ms() + _REFRESH_MS

    async def _keep_current(self) -> None:
        while True:
            now_ms = mono_ms()
            self._used_ms |= dict.fromkeys(self.users.keys() & self._in_use(), now_ms)
            for name in [n for n, used_ms in self._used_ms.items() if now_ms - used_ms > _IDLE_MS]:
                del self.users[name], self._used_ms[name]
            work = [self._locate.run(), *map(self._refresh, self.users)] if self.users else []
            await gather(asyncio.sleep(_REFRESH_MS / 1000), *work)

    async def _refresh(self, name: str) -> None:
        try:
            user = await self._read(name)
        except LedgerMQError as e:
            self._report(e)
            return
        if user == self.users[name]:
            return
        if user is None:
            del self.users[name], self._used_ms[name]
        else:
            self.users[name] = user
        self._on_change(name)

    def _report(self, error: LedgerMQError) -> None:
        self._once.warning("users cannot be read from the brokers: %s", error)

    # --- requests to brokers ------------------------------------------------------------------

    async def _find_brokers(self) -> None:
        """Ask a name server for the brokers; if none responds, keep the known ones."""
        with suppress(LedgerMQError):
            info = await self._session.cluster_info()
            table = info.broker_addr_table
            names = sorted(info.cluster_addr_table.get(self._cluster) or table)
            # The nodes of a broker group without a leader may have outdated users.
            names.sort(key=lambda name: LEADER_ID not in map(int, table[name].broker_addrs))
            groups = [[a for _, a in sorted(table[name].broker_addrs.items())] for name in names]
            self._groups = groups or self._groups

    async def _read(self, name: str) -> User | None:
        """Return the user from the first broker group that has it; a new group may have none yet.

        Raises:
            LedgerMQError: no broker responds, or the response lacks the password.
        """
        error: LedgerMQError | None = AdminError("no broker is known", "Check namesrvAddr")
        for addresses in self._groups:
            for address in addresses:
                try:
                    user = await self._read_at(address, name)
                except LedgerMQError as e:
                    error = error and e
                    continue
                if user is not None:
                    return user
                error = None
                break
        if error is not None:
            raise error
        return None

    async def _read_at(self, address: str, name: str) -> User | None:
        info = await users.get_user(self._session, address, name)
        if info is None:
            return None
        if not info.password:
            raise AdminError(
                f"the broker {address} does not show passwords to this mqproxy",
                "Give both the same innerClientAuthenticationCredentials",
            )
        rules = await users.get_rules(self._session, address, name)
        user, known = new_user(name, info), self.users.get(name)
        if known is not None and known.rules == rules:
            return replace(user, rules=known.rules)  # validating them takes longer than reading
        return replace(user, rules=[checked_rule(rule) for rule in rules])

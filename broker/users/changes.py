"""Changes the users of a broker, one change at a time.

The leader validates a change before it appends it. Applying the record validates nothing, so limits
may differ between releases.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable
from functools import partial

from ledgermq.base.clock import wall_ms
from ledgermq.base.errors import PeerError
from ledgermq.base.log_once import LogOnce
from ledgermq.base.tasks import gather, shielded, start_task
from ledgermq.broker.log.node import BrokerNode
from ledgermq.broker.state.parts.users import UserMerge
from ledgermq.broker.state.user_records import (
    IS_SUPER,
    PASSWORD,
    Stamp,
    UserRecord,
    Writes,
    creation,
    next_stamp,
)
from ledgermq.remoting.acl.access import Access
from ledgermq.remoting.acl.users import User, check_totals, invalid

log = logging.getLogger(__name__)

# Takes the stored user, or None; returns what to write.
Edit = Callable[[User | None], Writes]
# Takes the stamp of a user's newest cell; returns that of a change.
NextStamp = Callable[[Stamp], Stamp]
_RETRY_S = 1.0


def by_clock(newest: Stamp) -> Stamp:
    """Return the stamp of an operator's change."""
    return next_stamp(newest, wall_ms())


class UserChanges:
    """Checks changes against the stored users, and stores them with a version.

    A change is stored even if this broker has its values already: another one may have newer ones.
    """

    def __init__(self, node: BrokerNode, access: Access) -> None:
        self._node = node
        self._access = access
        self._store = node.metadata.user_store
        self._lock = asyncio.Lock()
        self._creating: asyncio.Task[None] | None = None

    async def change(
        self, name: str, edit: Edit, *, by_super: bool = True, stamp: NextStamp = by_clock
    ) -> None:
        """Apply a change durably; cancelling the caller does not cancel it.

        Raises:
            PeerError: the change is invalid, or this node no longer leads.
        """
        task = start_task(self._change(name, edit, by_super, stamp))
        task.add_done_callback(lambda done: done.cancelled() or done.exception())
        await shielded(task)

    async def _change(self, name: str, edit: Edit, by_super: bool, stamp: NextStamp) -> None:
        async with self._lock:
            record = self._store.record(name)
            known = record.user
            writes = edit(known)
            if PASSWORD in writes and not by_super:
                # Another broker may have made the user a Super user meanwhile.
                writes = {IS_SUPER: False} | writes
            change = record.change(writes, *stamp(record.stamp))
            user = record.merged(change).user
            if not by_super and any(one.is_super for one in (known, user) if one):
                raise invalid("only a Super user may create, change or delete a Super user")
            if user != known:
                self._check_overridden(name, user)
            if user is not None:
                check_totals(user, known, self._store.users.values())
            await self._node.change_user(UserMerge(change))

    def _check_overridden(self, name: str, user: User | None) -> None:
        """Refuse to lock out a user while the broker's own files keep its name valid."""
        account = self._access.configured(name)
        if account is None:
            return
        if user is None or not user.enabled or user.password != account.credentials.secret_key:
            source = (
                "plain_acl.yml" if account.is_from_file else "innerClientAuthenticationCredentials"
            )
            raise invalid(
                f"{name} is also an account in {source}, which takes precedence, so this change"
                " would have no effect. Change or remove the account there first"
            )

    async def merge(self, records: Iterable[UserRecord]) -> list[str]:
        """Store what is new in the records of another broker; return the names that have changed.

        Raises:
            PeerError: some are not stored, because this node no longer leads.
        """
        async with self._lock:
            takes_copies = not self._store.has_older_users()
            received = (r.as_received(takes_copies=takes_copies) for r in records)
            news = [n for r in received if (n := self._store.record(r.name).news_in(r)).cells]
            storing = (self._node.change_user(UserMerge(change)) for change in news)
            for error in await gather(*storing, return_exceptions=True):
                if error is not None:
                    raise error
            return [change.name for change in news]

    def create_missing(self, users: Iterable[User]) -> None:
        """Create the users that do not exist, in the background, instead of earlier ones."""
        if self._creating is not None:
            self._creating.cancel()
        missing = [user for user in users if user.name not in self._store.users]
        self._creating = start_task(self._create(missing)) if missing else None

    async def _create(self, users: list[User]) -> None:
        once = LogOnce(log)
        while users:
            user = users[0]
            try:
                await self.change(user.name, partial(_if_missing, user), stamp=_lowest)
            except PeerError as e:
                once.warning("user %s is not created yet: %s", user.name, e.remark)
                await asyncio.sleep(_RETRY_S)
            else:
                log.info("user %s of the configuration was created", users.pop(0).name)


def _lowest(newest: Stamp) -> Stamp:
    """The lowest possible version, so that no change at another broker is undone."""
    return Stamp(newest.version + 1)


def _if_missing(new: User, known: User | None) -> Writes:
    return {} if known else creation(new)

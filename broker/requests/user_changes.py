"""Changes the users of a broker, one change at a time."""

import asyncio
import logging
from collections.abc import Callable, Iterable
from functools import partial

from ledgermq.broker.log.node import BrokerNode
from ledgermq.broker.state.features import Feature
from ledgermq.remoting.acl.access import Access
from ledgermq.remoting.acl.users import User, check_totals, invalid
from ledgermq.remoting.errors import PeerError

log = logging.getLogger(__name__)

# Takes the stored user, or None; returns the user to store, or None to delete it.
Edit = Callable[[User | None], User | None]
_RETRY_S = 1.0


class UserChanges:
    """Reads a user, edits it, and stores the whole user.

    The next change starts only when the previous one is applied or has failed. So a slow change of
    rules cannot undo a later change that disables the user.
    """

    def __init__(self, node: BrokerNode, access: Access) -> None:
        self._node = node
        self._access = access
        self._users = node.metadata.users
        self._lock = asyncio.Lock()
        self._creating: asyncio.Task[None] | None = None

    async def change(self, name: str, edit: Edit) -> None:
        """Apply a change durably; cancelling the caller does not cancel it.

        Raises:
            PeerError: the change is invalid, a member is too old, or this node no longer leads.
        """
        task = asyncio.ensure_future(self._change(name, edit))
        task.add_done_callback(lambda done: done.cancelled() or done.exception())
        await asyncio.shield(task)

    async def _change(self, name: str, edit: Edit) -> None:
        async with self._lock:
            known = self._users.get(name)
            if known is None:
                self._node.require(Feature.USERS)
            user = edit(known)
            if user != known:
                self._check_overridden(name, user)
            if user is not None:
                check_totals(user, known, self._users.values())
            await self._node.put_user(name, user)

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

    def create_missing(self, users: Iterable[User]) -> None:
        """Create the users that do not exist, in the background, until `stop_creating`."""
        self.stop_creating()
        missing = [user for user in users if user.name not in self._users]
        self._creating = asyncio.create_task(self._create(missing)) if missing else None

    def stop_creating(self) -> None:
        """Stop `create_missing`, because this node stops or no longer leads."""
        if self._creating is not None:
            self._creating.cancel()

    async def _create(self, users: list[User]) -> None:
        reported = ""
        while users:
            user = users[0]
            try:
                await self.change(user.name, partial(_keep_or_create, user))
            except PeerError as e:
                if e.remark != reported:
                    log.warning("user %s is not created yet: %s", user.name, e.remark)
                reported = e.remark
                await asyncio.sleep(_RETRY_S)
            else:
                log.info("user %s of the configuration was created", users.pop(0).name)


def _keep_or_create(new: User, known: User | None) -> User:
    return known or new

"""Asks the brokers whether a request is signed by a user; a name server has none of its own."""

import hashlib
from collections.abc import Mapping
from contextlib import aclosing, closing
from copy import copy
from typing import Final

from ledgermq.base.clock import mono_ms
from ledgermq.base.errors import LedgerMQError
from ledgermq.base.tasks import wait_up_to
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand
from ledgermq.remoting.hedged_requests import ask_in_turn
from ledgermq.remoting.relay_links import Dialler, LinkPool

_TIMEOUT_MS: Final = 1000
# A change of a user applies within this time.
_FRESH_MS: Final = 2000
_MAX_CONSENTS: Final = 1024


class ConfirmedUsers:
    """Each cluster has its own users, so the consent of any broker suffices.

    The last consent also stands while no broker responds, so that a dashboard can show that outage.
    """

    def __init__(self, dialler: Dialler) -> None:
        self._dialler = dialler
        self._consents: dict[bytes, int] = {}

    async def rejection(
        self, host: str, command: RemotingCommand, brokers: Mapping[str, str]
    ) -> str | None:
        """Return a broker's rejection; "" for a user, and None if no broker can tell.

        Args:
            brokers: the broker group of each node, by address.
        """
        key = hashlib.sha256(repr((host, sorted(command.ext.items()), command.body)).encode())
        known_ms = self._consents.get(key.digest())
        if known_ms is not None and mono_ms() - known_ms < _FRESH_MS:
            return ""
        found = await self._ask(host, command, brokers)
        if found is None:
            return None if known_ms is None else ""
        self._consents.pop(key.digest(), None)
        if not found:
            self._consents[key.digest()] = mono_ms()
            if len(self._consents) > _MAX_CONSENTS:
                del self._consents[next(iter(self._consents))]
        return found

    async def _ask(
        self, host: str, command: RemotingCommand, brokers: Mapping[str, str]
    ) -> str | None:
        # A signature does not cover the code. This request needs a user, but no right.
        check, found = copy(command), None
        check.code = RequestCode.CHECK_CLIENT_CONFIG

        async def ask(address: str) -> RemotingCommand:
            return await links.ask(check, _TIMEOUT_MS, brokers[address], address)

        async def ask_all() -> None:
            nonlocal found
            async with aclosing(ask_in_turn(brokers, ask, _TIMEOUT_MS / 10_000)) as replies:
                async for _, reply in replies:
                    if isinstance(reply, LedgerMQError):
                        continue
                    if reply.code == ResponseCode.SUCCESS:
                        found = ""
                        return
                    if reply.code == ResponseCode.NO_PERMISSION:
                        found = reply.remark or "the brokers refuse your keys"

        with closing(LinkPool(self._dialler, host)) as links:
            await wait_up_to(_TIMEOUT_MS / 1000, ask_all())
        return found

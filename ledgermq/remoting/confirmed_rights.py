"""Asks the brokers whether an operator may change the name servers, which have no users."""

from collections.abc import Mapping
from contextlib import suppress
from copy import copy
from typing import Final

from ledgermq.base.errors import LedgerMQError
from ledgermq.base.tasks import gather, wait_up_to

from .codes import RequestCode, ResponseCode
from .command import RemotingCommand
from .relay_links import LinkPool

_TIMEOUT_MS: Final = 1000


async def ask_brokers(
    links: LinkPool, change: RemotingCommand, brokers: Mapping[str, str]
) -> RemotingCommand | None:
    """Return a broker's rejection, else its consent; None if there is neither.

    The brokers can check the operator's own signature, because it does not cover the code.

    Args:
        brokers: the broker group of each node, by address.
    """
    check = copy(change)
    deletes = change.code == RequestCode.DELETE_TOPIC_IN_NAMESRV
    check.code = RequestCode.MAY_DELETE_ROUTE if deletes else RequestCode.MAY_CHANGE_NAMESRV
    replies: dict[int, RemotingCommand] = {}

    async def ask(address: str) -> None:
        with suppress(LedgerMQError):
            reply = await links.ask(check, _TIMEOUT_MS, brokers[address], address)
            replies[reply.code] = reply

    await wait_up_to(_TIMEOUT_MS / 1000, gather(*map(ask, brokers)))
    return replies.get(ResponseCode.NO_PERMISSION) or replies.get(ResponseCode.SUCCESS)

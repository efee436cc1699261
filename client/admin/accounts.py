"""Operations on the accounts and allow-listed addresses of a server's plain_acl.yml."""

from typing import override

from ledgermq.remoting.bodies.acl import RulesBody
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.headers.acl import (
    DeleteAccountRequest,
    PutAccountRequest,
    PutWhiteAddressesRequest,
    RulesVersionResponse,
)
from ledgermq.remoting.headers.base import Header
from ledgermq.remoting.headers.relay import NAME_SERVERS_FIELD

from .session import Session

AccountChange = PutAccountRequest | DeleteAccountRequest | PutWhiteAddressesRequest

_CODES = {
    PutAccountRequest: RequestCode.UPDATE_AND_CREATE_ACL_CONFIG,
    DeleteAccountRequest: RequestCode.DELETE_ACL_CONFIG,
    PutWhiteAddressesRequest: RequestCode.UPDATE_GLOBAL_WHITE_ADDRS_CONFIG,
}
# The response of a name server that checks no accounts.
_WITHOUT_RULES = (ResponseCode.ILLEGAL_OPERATION, ResponseCode.REQUEST_CODE_NOT_SUPPORTED)


class _ForNameServers(Header):
    """A change that a relay must not pass to brokers, which have the same address there."""

    change: AccountChange

    @override
    def to_ext(self) -> dict[str, str]:
        return self.change.to_ext() | {NAME_SERVERS_FIELD: "true"}


async def change_accounts(
    session: Session, address: str, change: AccountChange, *, is_name_server: bool
) -> bool:
    """Change the file of one server; return False for a name server that has none."""
    accept = _WITHOUT_RULES if is_name_server else ()
    header = _ForNameServers(change=change) if is_name_server else change
    response = await session.call_broker(address, _CODES[type(change)], header, accept=accept)
    return response.code == ResponseCode.SUCCESS


async def account_rules(session: Session, address: str) -> RulesBody:
    """Return the accounts and allow-listed addresses of a server."""
    return await session.read(address, RequestCode.GET_BROKER_CLUSTER_ACL_CONFIG, RulesBody)


async def rules_version(session: Session, address: str) -> RulesVersionResponse:
    """Return how often, and when last, requests have changed a server's files."""
    response = await session.call_broker(address, RequestCode.GET_BROKER_CLUSTER_ACL_INFO)
    return RulesVersionResponse.from_ext(response.ext)

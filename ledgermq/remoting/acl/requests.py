"""Requests 50 to 54: operators read and change the rules of this name server or broker.

Each server has its own files. mqadmin, Java's too, sends a change to all brokers of a cluster; ours
to the name servers, too.
"""

import asyncio
import logging
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

import msgspec

from ledgermq.base.errors import CallerError, PeerError
from ledgermq.remoting.bodies.acl import AccountInfo, RulesBody
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand, response
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.headers.acl import (
    DeleteAccountRequest,
    PutAccountRequest,
    PutWhiteAddressesRequest,
    RulesVersionResponse,
)
from ledgermq.remoting.registry import ProcessorRegistry

from .access import Access
from .rule_files import RuleFiles

log = logging.getLogger(__name__)


class Place(NamedTuple):
    """What a server calls itself in the answer to 52."""

    cluster_name: str
    broker_name: str
    broker_addr: str


class RuleService:
    """Reads and changes the files in a thread, one request at a time."""

    def __init__(self, access: Access, place: Callable[[], Place]) -> None:
        self.place = place
        self._access = access
        self._lock = asyncio.Lock()

    async def run[T](self, work: Callable[[RuleFiles], T]) -> T:
        """Return the result of `work`.

        Raises:
            PeerError: nothing was changed; the remark says why.
        """
        files = self._access.files
        if files is None or not self._access.checks_files:
            raise PeerError(
                ResponseCode.ILLEGAL_OPERATION,
                "this server does not use plain_acl.yml: set aclEnable=true in its file and restart"
                " it",
            )
        async with self._lock:
            try:
                return await asyncio.to_thread(work, files)
            except CallerError as e:
                raise PeerError(ResponseCode.INVALID_PARAMETER, str(e)) from e


def register(registry: ProcessorRegistry, service: RuleService) -> None:
    """Serve 50 to 54."""
    registry.add(RequestCode.UPDATE_AND_CREATE_ACL_CONFIG, partial(put_account, service))
    registry.add(RequestCode.DELETE_ACL_CONFIG, partial(delete_account, service))
    registry.add(RequestCode.GET_BROKER_CLUSTER_ACL_INFO, partial(read_versions, service))
    registry.add(RequestCode.UPDATE_GLOBAL_WHITE_ADDRS_CONFIG, partial(put_addresses, service))
    registry.add(RequestCode.GET_BROKER_CLUSTER_ACL_CONFIG, partial(read_rules, service))


async def put_account(
    service: RuleService, _connection: Connection, command: RemotingCommand
) -> RemotingCommand:
    """50: create an account, or change the values that are given."""
    header = PutAccountRequest.of(command)
    changes: dict[str, Any] = {
        name: value for name, value in msgspec.to_builtins(header).items() if value is not None
    }
    for name in ("topicPerms", "groupPerms"):
        if name in changes:
            changes[name] = _split(changes[name])
    await service.run(lambda files: files.put_account(changes))
    log.info("account %s was created or changed", header.access_key)
    return response(ResponseCode.SUCCESS)


async def delete_account(
    service: RuleService, _connection: Connection, command: RemotingCommand
) -> RemotingCommand:
    """51: delete an account; an unknown one is not an error."""
    name = DeleteAccountRequest.of(command).access_key
    await service.run(lambda files: files.delete_account(name))
    log.info("account %s was deleted", name)
    return response(ResponseCode.SUCCESS)


async def put_addresses(
    service: RuleService, _connection: Connection, command: RemotingCommand
) -> RemotingCommand:
    """53: replace the addresses that need no account."""
    header = PutWhiteAddressesRequest.of(command)
    addresses = _split(header.global_white_addrs)
    await service.run(lambda files: files.set_white(addresses, header.acl_file_full_path or ""))
    log.info("white addresses were changed: %s", addresses)
    return response(ResponseCode.SUCCESS)


async def read_versions(
    service: RuleService, _connection: Connection, _command: RemotingCommand
) -> RemotingCommand:
    """52: return how often each file was changed by requests, and when."""
    versions = await service.run(RuleFiles.versions)
    main = list(versions.values())[-1:] or [{}]
    header = RulesVersionResponse(
        version=msgspec.json.encode(main[0]).decode(),
        all_acl_file_version=msgspec.json.encode(versions).decode(),
        **service.place()._asdict(),
    )
    return response(ResponseCode.SUCCESS, ext=header.to_ext())


async def read_rules(
    service: RuleService, _connection: Connection, _command: RemotingCommand
) -> RemotingCommand:
    """54: return all rules, with asterisks for the secret keys."""
    white, accounts = await service.run(RuleFiles.export)
    infos = [msgspec.convert(account, AccountInfo) for account in accounts]
    body = RulesBody(global_white_addrs=white, plain_access_configs=infos)
    return response(ResponseCode.SUCCESS, body=body.encode())


def _split(text: str) -> list[str]:
    return [part.strip() for part in text.split(",") if part.strip()]

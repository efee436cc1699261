"""With inner credentials, a name server takes registrations and changes only with a signature.

It lists its topics and shows its configuration only to users. Clients need only routes.
"""

import asyncio
import logging
from collections.abc import Awaitable
from contextlib import closing, suppress
from typing import Final

from ledgermq.base.errors import PeerError
from ledgermq.base.log_once import LogOnce
from ledgermq.base.net.addresses import without_brackets
from ledgermq.base.net.tls.contexts import client_tls
from ledgermq.process.user_keys import INNER_KEY
from ledgermq.remoting.acl.access import Access
from ledgermq.remoting.acl.credentials import ACCESS_KEY
from ledgermq.remoting.acl.permissions import FileAccounts
from ledgermq.remoting.codes import RequestCode, ResponseCode, permission_of
from ledgermq.remoting.command import RemotingCommand
from ledgermq.remoting.confirmed_rights import ask_brokers
from ledgermq.remoting.connection import Connection, Handler, HandlerResult
from ledgermq.remoting.names import RELAY_PORTS
from ledgermq.remoting.registry import ProcessorRegistry
from ledgermq.remoting.relay_links import Dialler, LinkPool
from ledgermq.remoting.shared_limits import SMALL_BYTES, SharedLimits

from .confirmed_users import ConfirmedUsers
from .state import NameServer

log = logging.getLogger(__name__)

_LOG_AGAIN_MS: Final = 60_000
# Each one has a connection to every broker.
_MAX_QUESTIONS: Final = 16
# For a turn and the answer. Java's tools wait for 3 s.
_WAIT_S: Final = 2.5
_TOPIC_LISTS: Final = (
    RequestCode.GET_ALL_TOPIC_LIST_FROM_NAMESERVER,
    RequestCode.GET_TOPICS_BY_CLUSTER,
    RequestCode.GET_UNIT_TOPIC_LIST,
    RequestCode.GET_HAS_UNIT_SUB_TOPIC_LIST,
    RequestCode.GET_HAS_UNIT_SUB_UNUNIT_TOPIC_LIST,
)
# The pairs of ORDER_TOPIC_CONFIG name topics too.
_FOR_USERS: Final = (
    *_TOPIC_LISTS,
    RequestCode.GET_KVLIST_BY_NAMESPACE,
    RequestCode.GET_NAMESRV_CONFIG,
)
_NO_USER: Final = (
    "this name server shows its topics and its configuration only to users. Give this program the"
    " keys of one"
)
_NOT_A_SERVER: Final = f"this name server serves only brokers that have its {INNER_KEY}"
_NOT_SIGNED: Final = (
    "a change at this name server needs a signature. Give this program the keys of a Super user"
)
_NOT_CONFIRMED: Final = (
    "no broker with accounts has confirmed your keys to this name server. Try again, or sign with"
    f" its {INNER_KEY}"
)


class SignedChanges:
    """The inner credentials may do everything; the registered brokers check all other keys."""

    def __init__(self, server: NameServer, access: Access) -> None:
        self._server = server
        self._access = access
        # A broker without accounts would confirm every request.
        self._dialler = Dialler(
            client_tls(server.config.tls), SharedLimits.of(), needs_accounts=True
        )
        self._users = ConfirmedUsers(self._dialler)
        self._questions = asyncio.Semaphore(_MAX_QUESTIONS)
        self._once = LogOnce(log, _LOG_AGAIN_MS)

    def guarded(self, registry: ProcessorRegistry) -> ProcessorRegistry:
        """Return the registry with a check before each change; `aclEnable` applies as well."""
        usual, guarded = dict(self._access.guarded(registry).items()), ProcessorRegistry()
        for code, handler in registry.items():
            is_read = permission_of(code).file_accounts is FileAccounts.ALL
            is_open = is_read and code not in _FOR_USERS
            other = usual[code] if is_open or self._access.enabled else self._confirmed(handler)
            guarded.add(code, self._by_signer(handler, other))
        return guarded

    def _by_signer(self, for_servers: Handler, for_others: Handler) -> Handler:
        def serve(connection: Connection, command: RemotingCommand) -> HandlerResult:
            is_server = self._access.users.server_signer(command) is not None
            return (for_servers if is_server else for_others)(connection, command)

        return serve

    def _confirmed(self, handler: Handler) -> Handler:
        async def serve(connection: Connection, command: RemotingCommand) -> RemotingCommand | None:
            host, code = without_brackets(connection.remote.rpartition(":")[0]), command.code
            if problem := await self._problem(host, command):
                self._once.warning(
                    "request %d of %s refused: %s", code, host, problem, key=(host, code)
                )
                raise PeerError(ResponseCode.NO_PERMISSION, problem)
            if code not in _FOR_USERS:
                name = command.ext[ACCESS_KEY]
                log.info("request %d of administrator %s at %s", code, name, host)
            result = handler(connection, command)
            return await result if isinstance(result, Awaitable) else result

        return serve

    async def _problem(self, host: str, command: RemotingCommand) -> str:
        """Return why a request without the inner credentials is refused; "" if it is not."""
        is_read = command.code in _FOR_USERS
        lists_pairs = command.code == RequestCode.GET_KVLIST_BY_NAMESPACE
        if lists_pairs and command.ext.get("namespace") == RELAY_PORTS:
            return ""  # a relay needs no keys, and routes show these names too
        if not (is_read or permission_of(command.code).is_audited):
            return _NOT_A_SERVER
        if ACCESS_KEY not in command.ext:
            return _NO_USER if is_read else _NOT_SIGNED
        brokers = self._brokers_for(command)
        if command.code in _TOPIC_LISTS and not (brokers or self._server.table.topics()):
            return ""  # no broker could confirm a user, and the list is empty
        if len(command.body) > SMALL_BYTES:
            return _NOT_CONFIRMED
        ask = self._users.rejection if is_read else self._rejection
        with suppress(TimeoutError):
            async with asyncio.timeout(_WAIT_S), self._questions:
                problem = await ask(host, command, brokers)
                return _NOT_CONFIRMED if problem is None else problem
        return _NOT_CONFIRMED

    async def _rejection(
        self, host: str, change: RemotingCommand, brokers: dict[str, str]
    ) -> str | None:
        with closing(LinkPool(self._dialler, host)) as links:
            reply = await ask_brokers(links, change, brokers)
        return None if reply is None else (reply.remark or _NOT_CONFIRMED) if reply.code else ""

    def _brokers_for(self, change: RemotingCommand) -> dict[str, str]:
        """Each cluster has its own users, so only its brokers decide about its topics."""
        deletes = change.code == RequestCode.DELETE_TOPIC_IN_NAMESRV
        cluster = change.ext.get("clusterName") if deletes else None
        return {
            address: broker.broker_name
            for broker in self._server.table.cluster_info().broker_addr_table.values()
            if not cluster or broker.cluster == cluster
            for address in broker.broker_addrs.values()
        }

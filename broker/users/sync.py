"""Keeps the users of a cluster equal: each leader, master and slave pulls the others' changes.

Anyone who reaches a name server can register an address. So both sides prove that they have the
secret of the same Super user, for this address and this request.
"""

import asyncio
import hmac
import logging
import secrets
from collections.abc import Callable, Coroutine, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, override

import msgspec

from ledgermq.base.clock import mono_ms
from ledgermq.base.errors import LedgerMQError, PeerError
from ledgermq.base.tasks import cancel_all, start_task
from ledgermq.broker.config.access import initial_users
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.layout.other_groups import OtherGroups
from ledgermq.broker.log.node import BrokerNode
from ledgermq.broker.services import BrokerService, Job
from ledgermq.broker.state.user_records import UserRecord
from ledgermq.remoting.acl.access import Access
from ledgermq.remoting.acl.credentials import hmac_key
from ledgermq.remoting.acl.users import invalid
from ledgermq.remoting.bodies.registration import retired_topic
from ledgermq.remoting.bodies.route import USERS_PROBLEM
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand, request, response

from .changes import UserChanges

log = logging.getLogger(__name__)

INTERVAL_S: Final = 1.0
_TIMEOUT_MS: Final = 5000
# A response ends with the first record beyond this size.
_PAGE_BYTES: Final = 64 << 10
# Java's brokers are asked this seldom.
_UNSUPPORTED_MS: Final = 10_000
# A broker that has left the name servers without retiring counts as absent for this time.
_ABSENT_MS: Final = 7 * 24 * 3600 * 1000
_MAX_ABSENT: Final = 1000
_PROOF: Final = "proof"


class _Cursor(msgspec.Struct, frozen=True, array_like=True):
    """A position in the changes of one process."""

    process: str = ""
    number: int = 0


class _Question(msgspec.Struct, frozen=True, array_like=True):
    after: _Cursor
    nonce: str


class _Page(msgspec.Struct, frozen=True, array_like=True):
    records: list[msgspec.Raw]
    end: _Cursor
    has_more: bool
    is_retired: bool


@dataclass
class _Source:
    """A broker from which this one pulls."""

    name: str
    cursor: _Cursor = field(default_factory=_Cursor)
    next_ms: int = 0
    problem: str = ""
    is_retired: bool = False


def _proof(secret: str, *parts: bytes) -> str:
    return hmac.digest(hmac_key(secret), msgspec.msgpack.encode(parts), "sha256").hex()


def _is_proved(command: RemotingCommand, secret: str, context: bytes) -> bool:
    given = command.ext.get(_PROOF, "").encode(errors="replace")
    return hmac.compare_digest(given, _proof(secret, context, command.body).encode())


class UserSync(BrokerService):
    """Pulls and serves changes of users, if the broker has credentials; creates initial users."""

    appends = True

    def __init__(
        self,
        config: BrokerConfig,
        node: BrokerNode,
        access: Access,
        changes: UserChanges,
        others: OtherGroups,
    ) -> None:
        self._config = config
        self._node = node
        self._access = access
        self._changes = changes
        self._others = others
        self._process = secrets.token_hex(8)
        self._sources: dict[str, _Source] = {}
        self._registered: set[str] = set()
        # Broker name -> when it left the name servers.
        self._absent: dict[str, int] = {}
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._is_closed = False

    @property
    def absent(self) -> list[str]:
        """The broker names, and this one's master or slaves, that have left the name servers."""
        return sorted(n for n, left_ms in self._absent.items() if mono_ms() < left_ms + _ABSENT_MS)

    @property
    def problem(self) -> str:
        """Why this broker does not get the changes of a registered one; else ""."""
        return next(filter(None, (source.problem for source in self._sources.values())), "")

    @override
    async def joined(self) -> None:
        if self._config.is_slave:  # it never leads
            self.lead(ready=True)

    @override
    def jobs(self) -> Iterable[Job]:
        return [(INTERVAL_S, self._run)]

    @override
    def lead(self, ready: bool) -> None:
        self._changes.create_missing(initial_users(self._config, self._access) if ready else ())
        if ready:
            self._run()

    @override
    def status(self) -> Mapping[str, str]:
        return {USERS_PROBLEM: self.problem} if self.problem else {}

    def _run(self) -> None:
        """Start a round in the background; a silent server delays no other one."""
        if self._access.own_keys is not None:
            self._start("", self._find_sources)
            self._pull_all()

    @override
    async def close(self) -> None:
        self.lead(ready=False)
        self._is_closed = True
        await cancel_all(*self._tasks.values())

    def _start(self, key: str, work: Callable[..., Coroutine[Any, Any, None]], *args: str) -> None:
        if key not in self._tasks and not self._is_closed:
            self._tasks[key] = start_task(work(*args))
            self._tasks[key].add_done_callback(lambda _: self._tasks.pop(key))

    async def _find_sources(self) -> None:
        """Find the leaders and masters, and a master's own slaves; followers only watch names."""
        config = self._config
        brokers = await self._others.brokers_of(config.broker_cluster_name)
        if brokers is None:
            return
        retired = {source.name for source in self._sources.values() if source.is_retired}
        self._absent |= dict.fromkeys(self._registered - retired, mono_ms())
        own = brokers.get(config.broker_name, {}).keys() - {config.broker_id}
        partners = {f"{config.broker_name}(brokerId={n})" for n in own if not config.in_group}
        self._registered = brokers.keys() - {config.broker_name} | partners
        left = [row for row in self._absent.items() if row[0] not in self._registered]
        self._absent = dict(left[-_MAX_ABSENT:])
        found = {
            address: name
            for name, addresses in brokers.items()
            for number, address in addresses.items()
            if (number == 0 if name != config.broker_name else not config.in_group)
            and address != config.address
        }
        new = found.keys() - self._sources.keys()
        self._sources = {a: self._sources.get(a) or _Source(name) for a, name in found.items()}
        if new:
            self._pull_all()

    def _pull_all(self) -> None:
        for address, source in self._sources.items():
            if not self._node.ready and not self._config.is_slave:
                source.problem = ""
            elif mono_ms() >= source.next_ms:
                self._start(address, self._pull, address)

    async def _pull(self, address: str) -> None:
        source, problem = self._sources.get(address, _Source("")), ""
        try:
            while await self._pull_page(address, source):
                pass
        except (LedgerMQError, msgspec.DecodeError) as e:
            problem = f"the changes of users at {source.name} ({address}) do not arrive: {e}"
            if not source.problem:
                log.warning("%s", problem)
        source.problem = problem

    async def _pull_page(self, address: str, source: _Source) -> bool:
        """Merge the next changes of a broker; return whether it has more."""
        if (keys := self._access.own_keys) is None:
            return False
        body = msgspec.msgpack.encode(_Question(source.cursor, secrets.token_hex(16)))
        proof = _proof(keys.secret_key, address.encode(), body)
        question = request(RequestCode.GET_USER_CHANGES, {_PROOF: proof}, body)
        answer = await self._others.request(address, question, _TIMEOUT_MS)
        if answer.code == ResponseCode.REQUEST_CODE_NOT_SUPPORTED:
            source.next_ms = mono_ms() + _UNSUPPORTED_MS
            return False
        if answer.code != ResponseCode.SUCCESS:
            raise PeerError(answer.code, answer.remark or f"code {answer.code}")
        if not _is_proved(answer, keys.secret_key, body):
            raise invalid(f"that server does not have the secret of {keys.access_key}")
        page = msgspec.msgpack.decode(answer.body, type=_Page)
        records = [msgspec.msgpack.decode(raw, type=UserRecord) for raw in page.records]
        for name in await self._changes.merge(records) if records else ():
            log.info("user %r: a change from %s is stored", name, source.name)
        source.cursor, source.is_retired = page.end, page.is_retired
        return page.has_more

    def serve(self, command: RemotingCommand) -> RemotingCommand:
        """Respond to another broker with the next changes, passwords included."""
        if (keys := self._access.super_signer(command)) is None:
            raise invalid("no Super user of this broker has signed the request")
        secret, own = keys.secret_key, self._config
        addresses = filter(None, (own.address, own.group_address))
        if not any(_is_proved(command, secret, address.encode()) for address in addresses):
            raise invalid(f"the request was not made for {own.address}")
        page = self._page(msgspec.msgpack.decode(command.body, type=_Question).after)
        body = msgspec.msgpack.encode(page)
        ext = {_PROOF: _proof(secret, command.body, body)}
        return response(ResponseCode.SUCCESS, ext=ext, body=body)

    def _page(self, after: _Cursor) -> _Page:
        store, size = self._node.metadata.user_store, 0
        records: list[msgspec.Raw] = []
        end = store.changes
        for number, name in store.changed_after(after.number * (after.process == self._process)):
            records.append(msgspec.Raw(msgspec.msgpack.encode(store.record(name))))
            size += len(records[-1])
            if size > _PAGE_BYTES:
                end = number
                break
        is_retired = retired_topic(self._config.broker_name) in self._node.metadata.topics
        return _Page(records, _Cursor(self._process, end), end < store.changes, is_retired)

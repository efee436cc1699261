"""A producer whose messages are delivered only if the application's own work succeeds."""

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Generator, Iterable
from datetime import datetime
from enum import Enum
from functools import partial
from types import FunctionType, MethodType
from typing import Any

from ledgermq.base.log_once import LogOnce
from ledgermq.base.logger import get_logger
from ledgermq.client.arguments import Seconds, check_functions, result_of
from ledgermq.client.async_with import block
from ledgermq.client.connection.encryption import Tls
from ledgermq.client.errors import BrokerRefused, ClientError, WrongType
from ledgermq.client.hooks import Hooks, observed
from ledgermq.client.outgoing import Compress, Serializer, with_delay
from ledgermq.client.result import Transaction
from ledgermq.client.routing.nameservers import NameServer
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import RemotingCommand
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.headers.transaction import (
    CheckTransactionStateRequest,
    EndTransactionRequest,
)
from ledgermq.remoting.message import (
    Message,
    MessageExt,
    PropertyName,
    SysFlag,
    decode_record,
    encode_properties,
)
from ledgermq.remoting.message.ids import parse_offset_msg_id
from ledgermq.remoting.registry import ProcessorRegistry

from .calls import ProducerCalls
from .producer import DEFAULT_TIMEOUT_S, Producer
from .window import MAX_IN_FLIGHT

log = get_logger(__name__)
_once = LogOnce(log)

# True: commit, False: roll back, None: not known yet, ask again later.
Outcome = bool | None
Check = Callable[[MessageExt], Outcome | Awaitable[Outcome]]

_RETURN_BOOL = "Return True to commit, False to roll back, or None"


def _checked(outcome: object) -> object:
    """Return a result of `check`, unless it would commit only because every object is true."""
    if isinstance(
        outcome, Generator | AsyncGenerator | BaseException | type | FunctionType | MethodType
    ):
        raise WrongType(f"check has returned {outcome!r}, which gives no outcome", _RETURN_BOOL)
    if outcome and isinstance(outcome, str | Enum):
        text = "check has returned %r, which commits like any true value. %s"
        _once.warning(text, outcome, _RETURN_BOOL, key=type(outcome))
    return outcome


class TransactionProducer(Producer):
    """Sends messages in transactions; the other methods are those of `Producer`.

    Example:
        async with TransactionProducer("till", check=is_paid) as producer:
            async with producer.begin("Orders", "order 1"):
                await database.commit()

    Consumers get the message when the block ends. `transaction.rollback()` drops it instead, see
    `begin`. If the block raises, its outcome is unknown, and the broker asks `check`.

    Args:
        group: the producer group.
        nameserver: see `Producer`.
        check: the broker asks for the outcome of a transaction that stays open, because its block
            has raised, or this program or the connection was lost. It asks any producer of the
            group. The function gets the message; it returns True for a commit, False for a
            rollback, and None if the outcome is not known yet. It may be a coroutine function.
        tls, timeout, compress, serializer, in_flight, hooks, access_key, secret_key: see
            `Producer`.
    """

    def __init__(
        self,
        group: str,
        nameserver: NameServer = None,
        *,
        tls: Tls = None,
        check: Check,
        timeout: Seconds = DEFAULT_TIMEOUT_S,
        compress: Compress = True,
        serializer: Serializer | None = None,
        in_flight: int = MAX_IN_FLIGHT,
        hooks: Iterable[Hooks] = (),
        message_group_topics: Iterable[str] = (),
        access_key: str | None = None,
        secret_key: str | None = None,
    ) -> None:
        super().__init__(
            group,
            nameserver,
            tls=tls,
            timeout=timeout,
            compress=compress,
            serializer=serializer,
            in_flight=in_flight,
            hooks=hooks,
            message_group_topics=message_group_topics,
            access_key=access_key,
            secret_key=secret_key,
        )
        check_functions(check=check)
        self.check = check
        self._calls = ProducerCalls(self._instance)
        self._instance.answers_checks = True

    def _handlers(self) -> ProcessorRegistry:
        registry = super()._handlers()
        registry.add(RequestCode.CHECK_TRANSACTION_STATE, self._asked)
        return registry

    @block
    async def begin(
        self,
        topic: str | Message,
        body: Any = None,
        *,
        tag: str | None = None,
        keys: str | Iterable[str] | None = None,
        properties: dict[str, str] | None = None,
        delay: Seconds = 0,
        deliver_at: datetime | int | None = None,
        key: str | None = None,
        priority: int | None = None,
        timeout: Seconds | None = None,
    ) -> AsyncIterator[Transaction]:
        """Store a message, and deliver it when the block ends without an exception.

        The arguments are those of `send`. `transaction.rollback()` in the block drops the message.

        The broker asks `check` later if the block raises or is cancelled, because a database may
        have committed all the same, and if the end of the transaction cannot be confirmed within
        the timeout. Both are logged.
        """
        message = self._message(
            topic,
            body,
            tag=tag,
            keys=keys,
            properties=with_delay(properties, delay, deliver_at),
            key=key,
            priority=priority,
        )
        with observed(self._hooks, "sending", message.topic, message.properties, 1):
            out = self._prepare(message)
            out.sys_flag |= SysFlag.TRANSACTION_PREPARED
            out.properties += encode_properties(
                {PropertyName.TRAN_MSG: "true", PropertyName.PGROUP: self.group}
            )
            stored = await self._deliver(out, timeout=timeout)
        transaction = Transaction(*stored.result(out.msg_id))
        header = EndTransactionRequest(
            producer_group=self.group,
            tran_state_table_offset=transaction.queue_offset,
            commit_log_offset=parse_offset_msg_id(transaction.offset_msg_id).offset,
            commit_or_rollback=SysFlag.TRANSACTION_COMMIT,
            msg_id=out.msg_id,
            transaction_id=out.msg_id,
            topic=out.topic,
        )
        end = partial(self._end, transaction, header, self._timeout_ms(timeout))
        try:
            yield transaction
        except BaseException as e:
            transaction._has_ended = True
            if transaction.is_rolled_back:
                await end()
            else:
                name = self._instance.transport.name
                log.info("%s: the broker will ask for transaction %s: %r", name, out.msg_id, e)
            raise
        transaction._has_ended = True
        await end()

    async def _end(
        self, transaction: Transaction, header: EndTransactionRequest, timeout_ms: int
    ) -> None:
        if transaction.is_rolled_back:
            header.commit_or_rollback = SysFlag.TRANSACTION_ROLLBACK
        once, key = self._instance.once, ("end", transaction.queue.broker_name)
        try:
            self._instance.check()
            await self._calls.end_transaction(transaction.queue, header, timeout_ms)
        except ClientError as e:
            name = self._instance.transport.name
            if isinstance(e, BrokerRefused) and "has ended already" in e.remark:
                log.info(
                    "%s: transaction %s had ended before: by an attempt whose response was lost, or"
                    " by a result of `check`",
                    name,
                    header.msg_id,
                )
                return
            once.warning(
                "%s: the end of transaction %s is not confirmed; the broker asks for each open"
                " transaction: %s",
                name,
                header.msg_id,
                e,
                key=key,
            )
        else:
            once.forget(key)

    # --- transaction checks -------------------------------------------------------------------

    def _asked(self, connection: Connection, command: RemotingCommand) -> None:
        """39: the broker asks for the outcome of a transaction."""
        header = CheckTransactionStateRequest.of(command)
        message = decode_record(command.body)
        # Producers of other groups may share the connection.
        if message.properties.get(PropertyName.PGROUP, self.group) == self.group:
            self._instance.spawn("transaction check", self._answer(connection, header, message))

    async def _answer(
        self, connection: Connection, header: CheckTransactionStateRequest, message: MessageExt
    ) -> None:
        try:
            outcome = _checked(await result_of(self.check(message)))
        except Exception:
            log.exception("%s: the check of a transaction failed", self._instance.transport.name)
            return
        if outcome is None:
            return
        end = EndTransactionRequest(
            producer_group=self.group,
            tran_state_table_offset=header.tran_state_table_offset,
            commit_log_offset=header.commit_log_offset,
            commit_or_rollback=(
                SysFlag.TRANSACTION_COMMIT if outcome else SysFlag.TRANSACTION_ROLLBACK
            ),
            msg_id=header.msg_id or "",
            from_transaction_check=True,
            transaction_id=header.transaction_id,
        )
        connection.oneway(RemotingCommand(RequestCode.END_TRANSACTION, end.to_ext()))

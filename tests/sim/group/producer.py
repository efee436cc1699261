"""A producer of plain, delayed, recalled and transactional messages."""

import asyncio
from itertools import count
from random import Random
from typing import TYPE_CHECKING

from ledgermq.broker.interfaces import AppendResult
from ledgermq.remoting.bodies.heartbeat import HeartbeatData, ProducerData
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.headers.send import (
    RecallMessageRequest,
    SendMessageRequestV2,
    SendMessageResponse,
)
from ledgermq.remoting.headers.transaction import (
    HAS_ENDED,
    RENEW_MS,
    RENEWED_FOR_MS,
    WAS_COMMITTED,
    WAS_ROLLED_BACK,
    CheckTransactionStateRequest,
    EndTransactionRequest,
)
from ledgermq.remoting.message import (
    BatchItem,
    PropertyName,
    SysFlag,
    decode_record,
    encode_batch,
    join_properties,
    parse_offset_msg_id,
)
from ledgermq.remoting.message.priority import PRIORITY
from tests.sim.invariants import require
from tests.sim.world import MS

from .client import Client
from .deliveries import Deliveries, Sent
from .marks import Mark
from .member import DELAYS_MS
from .subscriptions import Subscription

if TYPE_CHECKING:
    from .group import Group

QUEUES = 2
_GROUP = "producers"
_HEARTBEAT = HeartbeatData(client_id="sim", producer_data_set=[ProducerData(group_name=_GROUP)])
# The last one is longer than log files are kept.
_TIMERS_MS = (300, 1000, 3000, 9000)
# Also longer than that; the broker does not check such a transaction earlier.
_LONG_TRANSACTION_S = 9
_END_ATTEMPTS = 20


class Producer:
    """Each operation sends its messages once, and records what the broker has promised."""

    def __init__(self, group: Group, deliveries: Deliveries, rng: Random) -> None:
        self._group = group
        self._deliveries = deliveries
        self._rng = rng
        self._client = Client(group, rng)
        self._client.registry.add(RequestCode.CHECK_TRANSACTION_STATE, self._on_check)
        self._numbers = count()
        # The outcome of each transaction, by the body of its message.
        self._outcomes: dict[bytes, int] = {}
        # The slow transactions, by body: whether a check has responded with a rollback.
        self._dropped: dict[bytes, bool] = {}
        # By node and transaction id: the node's `_recovery`, and the time of the last renewal.
        self._renewed: dict[tuple[str, int], tuple[object, int]] = {}

    async def heartbeat(self) -> None:
        """Register at a node, which may then send transaction checks."""
        await self._client.call(RequestCode.HEART_BEAT, {}, _HEARTBEAT.encode())

    async def burst(self, to: Subscription) -> None:
        """Send plain messages, some together and some while earlier ones await their commit."""
        node, sends = self._client.choose_node(), []
        for _ in range(self._rng.choice((1, 2, 4, 8))):
            sends.append(asyncio.create_task(self._send_plain([self._message(to)], node)))
            if self._rng.random() < 0.5:
                await asyncio.sleep(self._rng.random() * self._group.settings.latency_us[1] / 1e6)
        await asyncio.gather(*sends)

    async def single(self, to: Subscription, size: int) -> Sent:
        """Send one plain message with so many bytes."""
        sent = self._message(to, size)
        await self._send_plain([sent])
        return sent

    async def batch(self, to: Subscription, size: int = 0) -> None:
        """Send a batch of messages with `size` bytes each, by default of random sizes."""
        await self._send_plain([self._message(to, size) for _ in range(self._rng.randint(2, 5))])

    async def delayed(self, to: Subscription) -> None:
        """Send a message with a delay level or a timer."""
        level, timer_ms = self._rng.randrange(len(DELAYS_MS)), self._rng.choice(_TIMERS_MS)
        delay_ms, properties = self._rng.choice(
            ((DELAYS_MS[level], {"DELAY": level + 1}), (timer_ms, {"TIMER_DELAY_MS": timer_ms}))
        )
        await self._send_delayed(to, delay_ms, properties)

    async def long_waits(self, to: Subscription) -> None:
        """Send the longest timer message, and a half message that only a late check commits."""
        timer_ms = _TIMERS_MS[-1]
        await asyncio.gather(
            self._send_delayed(to, timer_ms, {"TIMER_DELAY_MS": timer_ms}),
            self._send_half(to, SysFlag.TRANSACTION_COMMIT, is_long=True),
        )

    async def _send_delayed(
        self, to: Subscription, delay_ms: int, properties: dict[str, object]
    ) -> None:
        sent = self._message(to)
        sent.due_us = self._group.world.now_us + delay_ms * MS
        sent.owed = await self._send([sent], properties) is not None

    async def recalled(self, to: Subscription) -> None:
        """Send a timer message and recall it, often at the last moment."""
        sent, delay_ms = self._message(to), self._rng.choice(_TIMERS_MS)
        clock = self._group.all[0].machine
        due_ms = clock.right_ms + delay_ms
        stored = await self._send([sent], {"TIMER_DELIVER_MS": due_ms})
        if stored is None or stored.recall_handle is None:
            sent.owed = stored is not None  # it was due when it arrived
            return
        ahead_ms = self._rng.choice((delay_ms, 100, 20, 3, 1))
        await asyncio.sleep((due_ms - ahead_ms - clock.right_ms) / 1000)
        header = RecallMessageRequest(topic=to.topic, recall_handle=stored.recall_handle)
        reply = await self._client.call(RequestCode.RECALL_MESSAGE, header.to_ext())
        if reply.code == ResponseCode.SUCCESS:
            sent.cancelled = "recalled"
            self._group.confirmations.recalled(_key(sent))
            self._group.marks[Mark.RECALL_CONFIRMED] += 1
        # After any other error the recall may be stored.
        sent.owed = reply.code == ResponseCode.ILLEGAL_OPERATION

    async def transaction(self, to: Subscription) -> None:
        """Send a half message; commit it, roll it back, or wait for the broker's check."""
        commits = self._rng.random() < 0.6
        outcome = SysFlag.TRANSACTION_COMMIT if commits else SysFlag.TRANSACTION_ROLLBACK
        stored = await self._send_half(to, outcome, is_long=self._rng.random() < 0.3)
        if stored is None:
            return
        half = stored.queue_offset, parse_offset_msg_id(stored.msg_id).offset
        if (choice := self._rng.random()) < 0.6:
            await self._end(*half, outcome)
        elif choice < 0.8:
            await self._ask(*half, 0)  # the sender has finished without an outcome

    async def slow_transaction(self, to: Subscription) -> None:
        """Work while checks roll the transaction back, maybe with renewals; then end it twice."""
        sent, renews = self._message(to), self._rng.random() < 0.4
        self._outcomes[sent.body], sent.cancelled = SysFlag.TRANSACTION_ROLLBACK, "not committed"
        self._dropped[sent.body] = False
        stored = await self._send([sent], {"TRAN_MSG": "true", "PGROUP": _GROUP})
        if stored is None:
            return
        half = stored.queue_offset, parse_offset_msg_id(stored.msg_id).offset
        for number in range(self._rng.randint(1, 3)):
            if renews:
                await self._renew(*half)
            elif number == 2:
                await self._ask(*half, 0, lmq_if_open=True)  # mqproxy has lost it for a while
            await asyncio.sleep(RENEW_MS / 1000 * self._rng.uniform(0.5, 1.2))
        if self._rng.random() < 0.3:
            if await self._insist(*half, SysFlag.TRANSACTION_ROLLBACK) in ("", WAS_ROLLED_BACK):
                await self._insist(*half, SysFlag.TRANSACTION_COMMIT)  # it stays cancelled
            return
        self._outcomes[sent.body], sent.cancelled = SysFlag.TRANSACTION_COMMIT, ""
        for _ in range(2):
            remark = await self._insist(*half, SysFlag.TRANSACTION_COMMIT)
            if remark in ("", WAS_COMMITTED):
                self._group.confirmations.ended(half[1], commits=True)
                self._group.marks[Mark.CHECK_OVERRULED] += self._dropped[sent.body] and not remark
                sent.owed = True
            elif remark:
                truth = self._group.truth
                has_expired = truth.by_offset[half[1]].index < truth.metadata.log_begin
                lacked_room = sent.body in self._group.not_reopened
                require(has_expired or lacked_room, "sender_overrules_checks", f"{sent}: {remark}")

    async def _insist(self, offset: int, pos: int, outcome: int) -> str | None:
        """Repeat an end; return "" after a success, or the remark about an earlier end."""
        for _ in range(_END_ATTEMPTS):
            reply = await self._ask(offset, pos, outcome)
            if reply.code == ResponseCode.SUCCESS:
                return ""
            if HAS_ENDED in (reply.remark or ""):
                return reply.remark
        return None

    async def _renew(self, offset: int, pos: int) -> None:
        node = self._client.choose_node()
        renewal = self._recovery(node), self._group.world.now_us
        if (await self._ask(offset, pos, 0, node, lmq_running=True)).code == ResponseCode.SUCCESS:
            self._renewed[node, offset] = renewal
            self._group.marks[Mark.TRANSACTION_RENEWED] += 1

    def _recovery(self, node: str) -> object:
        """Return an object that is replaced whenever a node forgets its renewals."""
        broker = next(m.broker for m in self._group.all if m.config.address == node)
        service = broker and broker.delivery.transactions
        return service._open.states if service and service.is_ready else object()

    async def _send_half(
        self, to: Subscription, outcome: int, *, is_long: bool
    ) -> SendMessageResponse | None:
        sent, commits = self._message(to), outcome == SysFlag.TRANSACTION_COMMIT
        self._outcomes[sent.body] = outcome
        sent.cancelled = "" if commits else "rolled back"
        properties = {"TRAN_MSG": "true", "PGROUP": _GROUP}
        if is_long:
            properties["CHECK_IMMUNITY_TIME_IN_SECONDS"] = _LONG_TRANSACTION_S
        stored = await self._send([sent], properties)
        sent.owed = commits and stored is not None
        return stored

    async def _on_check(self, connection: Connection, command: RemotingCommand) -> None:
        """Answer most transaction checks."""
        self._group.marks[Mark.TRANSACTION_CHECKED] += 1
        check = CheckTransactionStateRequest.of(command)
        message = decode_record(command.body)
        half = check.tran_state_table_offset, check.commit_log_offset
        key = int(message.properties.get(PropertyName.TRAN_PREPARED_QUEUE_OFFSET, half[0]))
        recovery, renewed_us = self._renewed.get((connection.remote, key), (None, 0))
        # A check's rollback ends the renewal. Clocks drift, so only half of its time is certain.
        if recovery and recovery is self._recovery(connection.remote):
            waited_ms = (self._group.world.now_us - renewed_us) // MS
            is_due = waited_ms > RENEWED_FOR_MS // 2 or self._dropped.get(message.body, False)
            require(is_due, "renewals_postpone_checks", f"{key} is checked after {waited_ms} ms")
        if self._rng.random() < 0.7:
            outcome = self._outcomes[message.body]
            if message.body not in self._dropped:
                await self._end(*half, outcome, from_transaction_check=True)
            else:
                self._dropped[message.body] |= outcome == SysFlag.TRANSACTION_ROLLBACK
                await self._ask(*half, outcome, from_transaction_check=True)

    async def _end(self, offset: int, pos: int, outcome: int, **flags: bool) -> None:
        commits = outcome == SysFlag.TRANSACTION_COMMIT
        reply = await self._ask(offset, pos, outcome, **flags)
        # A check's rollback is asked again while its sender is connected.
        if reply.code == ResponseCode.SUCCESS and (commits or not flags):
            self._group.confirmations.ended(pos, commits=commits)

    async def _ask(
        self, offset: int, pos: int, outcome: int, node: str = "", **flags: bool
    ) -> RemotingCommand:
        header = EndTransactionRequest(
            producer_group=_GROUP,
            tran_state_table_offset=offset,
            commit_log_offset=pos,
            commit_or_rollback=int(outcome),
            msg_id="",
            **flags,
        )
        return await self._client.call(RequestCode.END_TRANSACTION, header.to_ext(), node=node)

    def _message(self, to: Subscription, size: int = 0) -> Sent:
        body = b"c%d:" % next(self._numbers) + b"x" * (size or self._rng.randrange(300))
        sent = Sent(to, body)
        self._deliveries.add(sent)
        return sent

    async def _send_plain(self, messages: list[Sent], node: str = "") -> None:
        """Send messages, and check that they are committed where the response says."""
        stored = await self._send(messages, {}, node)
        if stored is None:
            return
        for n, (sent, name) in enumerate(zip(messages, stored.msg_id.split(","), strict=True)):
            place = AppendResult(stored.queue_offset + n, parse_offset_msg_id(name).offset)
            self._group.promises.acked(sent.to.topic, stored.queue_id, sent.body, place)
            sent.owed = True

    async def _send(
        self, messages: list[Sent], properties: dict[str, object], node: str = ""
    ) -> SendMessageResponse | None:
        """Send one message or a batch; return None unless the broker acknowledges it."""
        texts = {name: str(value) for name, value in properties.items()}
        if messages[0].to.by_priority:
            priority = self._rng.randrange(QUEUES + 1)
            texts[PRIORITY] = str(priority)
            for sent in messages:
                sent.level = min(priority, QUEUES - 1)
        each = [join_properties({"UNIQ_KEY": _key(sent), **texts}) for sent in messages]
        is_batch = len(messages) > 1
        header = SendMessageRequestV2(
            producer_group=_GROUP,
            topic=messages[0].to.topic,
            queue_id=self._rng.randrange(QUEUES),
            sys_flag=0,
            born_timestamp=0,
            flag=0,
            properties="" if is_batch else each[0],
            batch=is_batch,
        )
        code, body = RequestCode.SEND_MESSAGE_V2, messages[0].body
        if is_batch:
            items = (BatchItem(0, m.body, p.encode()) for m, p in zip(messages, each, strict=True))
            code, body = RequestCode.SEND_BATCH_MESSAGE, encode_batch(items)
        reply = await self._client.call(code, header.to_ext(), body, node)
        if reply.code != ResponseCode.SUCCESS:
            return None
        self._group.confirmations.sent(messages[-1].body)
        return SendMessageResponse.of(reply)


def _key(sent: Sent) -> str:
    """Return the unique key of a message."""
    return sent.body.partition(b":")[0].decode()

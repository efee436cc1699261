"""A gRPC producer and a simple consumer, which make the calls of Java's client."""

import asyncio
from collections.abc import Awaitable, Iterable
from functools import partial
from itertools import count
from typing import Any

from ledgermq.proxy.schema import pb

from .http2 import Channel
from .servers import GRPC_PORT, HOST

IN_FLIGHT = 32
_OK, _PRODUCER, SIMPLE_CONSUMER = 20000, 1, 3
_PLACE = {"scheme": 1, "addresses": [{"host": HOST, "port": GRPC_PORT}]}
_ids = count()
# Nested messages are given as dicts, which the type stubs do not allow.
_pb: Any = pb


class GrpcClients:
    """Both clients of a topic; the consumer group has the topic's name.

    Args:
        topic: it exists, and so does the consumer group.
        sql: the consumer's SQL92 filter.
    """

    def __init__(self, topic: str, sql: str = "") -> None:
        self._named = {"name": topic}
        self._filter = {"type": 2 if sql else 1, "expression": sql or "*"}

    async def start(self) -> GrpcClients:
        """Connect both clients."""
        named = self._named
        self._producer, _ = await self._dial(_PRODUCER, publishing={"topics": [named]})
        wanted = {"group": named, "subscriptions": [{"topic": named, "expression": self._filter}]}
        self._consumer, self._queue = await self._dial(SIMPLE_CONSUMER, subscription=wanted)
        self._queue.id = -1
        return self

    async def _dial(self, kind: int, **role: object) -> tuple[Channel, Any]:
        channel = Channel(f"{HOST}:{GRPC_PORT}", f"{self._named['name']}@{kind}")
        await asyncio.get_running_loop().create_connection(lambda: channel, HOST, GRPC_PORT)
        query = _pb.QueryRouteRequest(topic=self._named, endpoints=_PLACE)
        route = _pb.QueryRouteResponse.FromString((await channel.call("QueryRoute", query))[0])
        settings = {"client_type": kind, "access_point": _PLACE, "request_timeout": {"seconds": 3}}
        await channel.call("Telemetry", _pb.TelemetryCommand(settings=settings | role))
        return channel, route.message_queues[0]

    async def send(self, body: bytes, properties: object = None, **system: object) -> list[Any]:
        """Send `IN_FLIGHT` messages at once; return their results."""
        usual = {"body_encoding": 1, "message_type": 1, "born_host": "h"}
        system = usual | {"born_timestamp": {"seconds": 1_800_001_000}} | system
        message = {"topic": self._named, "body": body, "user_properties": properties}
        request = _pb.SendMessageRequest(messages=[message | {"system_properties": system}])
        own, calls = request.messages[0].system_properties, []
        for number in range(IN_FLIGHT):
            own.message_id, own.queue_id = f"01{next(_ids):032X}", number % 8
            calls.append(self._producer.call("SendMessage", request))
        return [sent.entries[0] for sent in await _responses(_pb.SendMessageResponse, calls)]

    async def commit(self, sent: Iterable[Any]) -> None:
        """Commit the transactions of these results."""
        end = partial(_pb.EndTransactionRequest, topic=self._named, resolution=1)
        ends = (end(message_id=one.message_id, transaction_id=one.transaction_id) for one in sent)
        calls = [self._producer.call("EndTransaction", request) for request in ends]
        await _responses(_pb.EndTransactionResponse, calls)

    async def receive(self, wait_s: int = 20) -> list[Any]:
        """Return the system properties of up to `IN_FLIGHT` messages."""
        request = _pb.ReceiveMessageRequest(
            group=self._named, message_queue=self._queue, filter_expression=self._filter,
            batch_size=IN_FLIGHT, invisible_duration={"seconds": 30},
            long_polling_timeout={"seconds": wait_s}, attempt_id=f"{next(_ids):036}",
        )  # fmt: skip
        parts = await self._consumer.call("ReceiveMessage", request)
        found = (_pb.ReceiveMessageResponse.FromString(p).message.system_properties for p in parts)
        return [message for message in found if message.receipt_handle]

    async def drain(self, total: int, retry_s: float = 0) -> None:
        """Receive and acknowledge messages; with `retry_s`, each first delivery fails."""
        named, call = {"group": self._named, "topic": self._named}, self._consumer.call
        while total > 0:
            acks, retries = [], []
            for got in await self.receive():
                entry = {"message_id": got.message_id, "receipt_handle": got.receipt_handle}
                if retry_s and got.delivery_attempt == 1:
                    delay = {"invisible_duration": {"nanos": int(retry_s * 1e9)}}
                    retry = _pb.ChangeInvisibleDurationRequest(**named, **entry, **delay)
                    retries.append(call("ChangeInvisibleDuration", retry))
                else:
                    acks.append(call("AckMessage", _pb.AckMessageRequest(**named, entries=[entry])))
            total -= len(await _responses(_pb.AckMessageResponse, acks))
            await _responses(_pb.ChangeInvisibleDurationResponse, retries)


async def _responses(kind: Any, calls: Iterable[Awaitable[list[bytes]]]) -> list[Any]:
    found = [kind.FromString(parts[0]) for parts in await asyncio.gather(*calls)]
    if failed := [response.status for response in found if response.status.code != _OK]:
        raise RuntimeError(f"a gRPC call has failed: {failed[0]}")
    return found

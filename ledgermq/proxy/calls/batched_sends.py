"""The batched path of sends: one write for a batch, and no object that handles a single call.

It makes only the first attempt of a message without a message group. After any outcome other than
SEND_OK, the call continues in `sends.py`.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import groupby, repeat
from operator import attrgetter
from typing import Final

from msgspec import Struct

from ledgermq.client.outgoing import Outgoing
from ledgermq.client.producer.delivery import Attempt
from ledgermq.client.producer.send_request import send_request
from ledgermq.client.result import MessageQueue
from ledgermq.proxy.context import Caller
from ledgermq.proxy.messages import NORMAL, UsualSend, read_usual_send
from ledgermq.proxy.schema import wire
from ledgermq.proxy.status import Rejection
from ledgermq.proxy.upstream import Upstream
from ledgermq.remoting.acl.needs import Need
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import RESPONSE_FLAG
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.frame import EncodedRequest
from ledgermq.remoting.headers.base import Header, Int64
from ledgermq.remoting.headers.bodiless import decoder_of, read_bodiless
from ledgermq.remoting.pending_calls import Outcome

from .batch_responder import BatchResponder
from .leader_call import Leader, ready_leader
from .sends import continue_send, needs_of_topic, route_if_ready

# After so many replies the connection checks whether its share of the loop iteration is used up.
_MAX_FRAMES: Final = 256
_SEND: Final = int(RequestCode.SEND_MESSAGE_V2)


class _Stored(Header):
    """The only field of a `SendMessageResponse` that the client gets."""

    queue_offset: Int64


_decode_reply: Final = decoder_of(_Stored)


class _Write(Struct, eq=False):
    """The sends of one batch to one leader."""

    caller: Caller
    responder: BatchResponder
    upstream: Upstream
    leader: Leader
    requests: list[EncodedRequest] = []


# The sends that wait for a reply, by opaque, which is unique in the process: their write, their
# position in its batch, their message and its queue.
_waiting: Final[dict[int, tuple[_Write, int, Outgoing, MessageQueue]]] = {}


def send_batch(
    caller: Caller, responder: BatchResponder, check: Callable[[Sequence[Need]], None]
) -> int:
    """Send messages whose leaders are connected; see `Method.start_batch`."""
    sends = map(read_usual_send, responder.batch.requests, repeat(caller.endpoint.config))
    writer = _Writer(caller, responder)
    with suppress(Rejection):
        for topic, outs in groupby(_plain_messages(sends), attrgetter("topic")):
            check(needs_of_topic(topic))
            if not writer.add(topic, list(outs)):
                break
    for write in writer.writes.values():
        _send(write)
    return writer.count


def _plain_messages(sends: Iterable[UsualSend | None]) -> Iterator[Outgoing]:
    for send in sends:
        if send is None or send.out.key:
            return
        yield send.out


class _Writer(Struct):
    """Encodes the sends of a batch, in their order.

    Attributes:
        writes: by broker name.
        count: the number of their requests.
    """

    caller: Caller
    responder: BatchResponder
    writes: dict[str, _Write] = {}
    count: int = 0

    def add(self, topic: str, outs: list[Outgoing]) -> bool:
        """Add messages of one topic until one would have to wait; return whether none has to."""
        upstream = self.caller.producer(0)  # batched requests are small, so their size is ignored
        route = route_if_ready(self.caller, upstream, topic, {NORMAL})
        if route is None or topic in upstream.sender.strict_topics:
            return False
        queues, transport = upstream.sender.pick_all(route, len(outs)), upstream.instance.transport
        for out, queue in zip(outs, queues, strict=False):
            write = self.writes.get(queue.broker_name) or self._start_write(upstream, queue)
            if write is None:
                return False
            request = send_request(topic, out, queue)
            write.requests.append(transport.signed(request) if transport.keys else request)
            _waiting[request.opaque] = write, self.count, out, queue
            self.count += 1
        return bool(queues)

    def _start_write(self, upstream: Upstream, queue: MessageQueue) -> _Write | None:
        leader = ready_leader(upstream, queue.topic, queue.broker_name)
        if leader is None or upstream.instance.routes.is_suspect(leader.address):
            return None
        write = self.writes[queue.broker_name] = _Write(
            self.caller, self.responder, upstream, leader
        )
        return write


def _send(write: _Write) -> None:
    requests, write.requests = write.requests, []
    opaques, data = [r.opaque for r in requests], b"".join([r.data for r in requests])
    connection = write.leader.connection
    connection.reply_path = _take_replies
    connection.call_all(data, opaques, _SEND, write.caller.left_ms, partial(_on_outcome, opaques))


def _take_replies(connection: Connection, frames: list[bytes], at: int) -> int:
    """End the calls of stored messages; return the position of the first other frame."""
    responses: dict[_Write, dict[int, bytes]] = defaultdict(dict)
    opaques: list[int] = []
    for frame in frames[at : at + _MAX_FRAMES] if _waiting else ():
        reply = read_bodiless(_decode_reply, frame, RESPONSE_FLAG)
        if reply is None or reply.code or reply.opaque not in _waiting:
            break
        write, position, out, _ = _waiting[reply.opaque]
        header = reply.extFields
        if write.leader.connection is not connection or header.queue_offset < 0:
            break
        del _waiting[reply.opaque]
        responses[write][position] = wire.sent(out.msg_id, header.queue_offset)
        opaques.append(reply.opaque)
    connection.forget_calls(opaques)
    for write, some in responses.items():
        write.responder.finish(some, len(some))
    return at + len(opaques)


def _on_outcome(opaques: list[int], outcome: Outcome) -> None:
    """Handle any other reply to one send of a write, or the error that ends all of them."""
    if isinstance(outcome, Exception):
        ended = opaques.copy()
        opaques.clear()  # the connection reports the error once for each send
    else:
        ended = [outcome.opaque]
    for opaque in ended:
        if send := _waiting.pop(opaque, None):
            write, at, out, queue = send
            attempt = Attempt(queue, write.leader.address, outcome)
            handle = partial(continue_send, write.caller, write.upstream, out, attempt)
            write.responder.continue_alone(at, handle)

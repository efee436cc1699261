"""The queues that a consumer reads, and whether it pulls or pops.

Clients of 5.x ask with `clientRebalance=false`. The mode is stored among the group's offsets in the
topic. Source: QueryAssignmentProcessor of RocketMQ.
"""

from collections.abc import Callable, Sequence
from typing import Final

from ledgermq.base.errors import PeerError
from ledgermq.broker.consumers.coordinator import Coordinator
from ledgermq.broker.consumers.group_creation import find_or_create
from ledgermq.broker.requests.context import RequestContext
from ledgermq.broker.requests.serving import serves, serves_groups
from ledgermq.broker.state import topics
from ledgermq.broker.state.hidden_rows import REQUEST_MODE_ID
from ledgermq.remoting.bodies.pop import (
    POP_MODE,
    PULL_MODE,
    AssignmentRequest,
    AssignmentResponse,
    QueueAssignment,
    RequestMode,
)
from ledgermq.remoting.bodies.stats import MessageQueue
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand, response
from ledgermq.remoting.connection import Connection

_ANY_QUEUE: Final = -1
# How a mode is stored: 0: pull; others: pop, and the number of shared queues + 1.
_PULL: Final = 0
_MAX_SHARED: Final = 1 << 16

Strategy = Callable[[Sequence[MessageQueue], Sequence[str], int], list[MessageQueue]]


@serves_groups(RequestCode.SET_MESSAGE_REQUEST_MODE)
async def set_mode(
    groups: Coordinator, _connection: Connection, command: RemotingCommand
) -> RemotingCommand:
    """Let the consumers of a group pull a topic, or pop from it."""
    body = RequestMode.decode(command.body)
    if topics.is_retry(body.topic):
        raise PeerError(ResponseCode.NO_PERMISSION, "a retry topic is always pulled")
    if body.topic not in groups.metadata.topics:
        raise PeerError(ResponseCode.TOPIC_NOT_EXIST, f"topic {body.topic} does not exist")
    if body.mode not in (PULL_MODE, POP_MODE):
        raise PeerError(
            ResponseCode.INVALID_PARAMETER, f"mode={body.mode!r} is neither PULL nor POP"
        )
    await find_or_create(groups.node, groups.config, body.consumer_group)
    shared = min(max(body.pop_share_queue_num, 0), _MAX_SHARED)
    value = shared + 1 if body.mode == POP_MODE else _PULL
    key = (body.consumer_group, body.topic, REQUEST_MODE_ID)
    await groups.node.put_offsets({key: value})
    return response(ResponseCode.SUCCESS)


@serves(RequestCode.QUERY_ASSIGNMENT)
async def query(
    broker: RequestContext, connection: Connection, command: RemotingCommand
) -> RemotingCommand:
    """The queues of one consumer."""
    groups, registrar = broker.groups, broker.registrar
    body = AssignmentRequest.decode(command.body)
    topics.refuse_internal(body.topic)
    stored = groups.node.query_offset(body.consumer_group, body.topic, REQUEST_MODE_ID)
    queues = _assigned(
        groups, body, sorted(await registrar.read_queues(body.topic), key=_order), stored
    )
    assignments = None
    if queues is not None:
        mode = POP_MODE if stored else PULL_MODE
        assignments = [QueueAssignment(message_queue=queue, mode=mode) for queue in queues]
    answer = AssignmentResponse(message_queue_assignments=assignments)
    return await connection.answer_parts(answer.encode_parts())


def _assigned(
    groups: Coordinator,
    body: AssignmentRequest,
    queues: Sequence[MessageQueue],
    stored: int | None,
) -> Sequence[MessageQueue] | None:
    """The queues of the consumer; None: it keeps those that it has."""
    members = groups.clients.consumer_ids(body.consumer_group)
    if not stored:  # members that pop get no share of pulled queues
        members = sorted({m.client_id for m in groups.clients.pulling_members(body.consumer_group)})
    if not queues:
        return None
    if body.message_model == "BROADCASTING":
        return queues
    if body.client_id not in members:
        return None
    rank, shared = members.index(body.client_id), (stored or 1) - 1
    topic = groups.metadata.topics.get(body.topic)
    # Only a pop of all queues goes by priority.
    if stored and ((topic and topic.has_priorities) or not 0 < shared < len(members) - 1):
        names = sorted({queue.broker_name for queue in queues})
        return [MessageQueue(topic=body.topic, broker_name=n, queue_id=_ANY_QUEUE) for n in names]
    if stored and len(members) > len(queues):
        return [queues[rank % len(queues)]]
    strategy = _STRATEGIES.get(body.strategy_name)
    if strategy is None:
        raise PeerError(
            ResponseCode.INVALID_PARAMETER,
            f"strategyName={body.strategy_name!r} is none of {', '.join(_STRATEGIES)}",
        )
    ranks = [(rank + i) % len(members) for i in range(shared + 1)]
    return [queue for r in ranks for queue in strategy(queues, members, r)]


def _order(queue: MessageQueue) -> tuple[str, int]:
    return queue.broker_name, queue.queue_id


def _blocks(
    queues: Sequence[MessageQueue], members: Sequence[str], rank: int
) -> list[MessageQueue]:
    """Source: AllocateMessageQueueAveragely of RocketMQ."""
    share, extra = divmod(len(queues), len(members))
    first = rank * share + min(rank, extra)
    return list(queues[first : first + share + (rank < extra)])


def _in_turn(
    queues: Sequence[MessageQueue], members: Sequence[str], rank: int
) -> list[MessageQueue]:
    """Source: AllocateMessageQueueAveragelyByCircle of RocketMQ."""
    return list(queues[rank :: len(members)])


_STRATEGIES: Final[dict[str, Strategy]] = {"AVG": _blocks, "AVG_BY_CIRCLE": _in_turn}

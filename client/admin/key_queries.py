"""Finds messages by a key or by their sender's id, and tells what the result may lack."""

from dataclasses import dataclass, field

from ledgermq.base.tasks import gather
from ledgermq.client.errors import AdminError
from ledgermq.remoting.bodies.route import BrokerData
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.headers.query import (
    ANSWERED_ELSEWHERE,
    QueryMessageRequest,
    QueryMessageResponse,
)
from ledgermq.remoting.message import MessageExt, decode_records
from ledgermq.remoting.names import SCHEDULE_TOPIC, SYSTEM_PREFIX

from .session import Session, readable_address

_EVER_MS = (1 << 63) - 1
# The default of maxMsgsNumBatch, for brokers that do not say whether they have more.
_USUAL_LIMIT = 64
# The brokers' own topics have copies of delayed and half messages.
_OWN = (SYSTEM_PREFIX, SYSTEM_PREFIX.upper(), SCHEDULE_TOPIC)


@dataclass
class KeyResult:
    """The result of a query at the broker groups of a topic.

    Attributes:
        messages: the oldest first.
        limited: the broker groups that may have older ones than they have returned.
        failures: why other broker groups could not be searched completely.
    """

    messages: list[MessageExt] = field(default_factory=list)
    limited: list[str] = field(default_factory=list)
    failures: list[AdminError] = field(default_factory=list)

    def check(self) -> None:
        """Raise `AdminError` if a broker group could not be searched completely."""
        if self.failures:
            problems = "; ".join(dict.fromkeys(failure.problem for failure in self.failures))
            raise AdminError(
                f"the result is incomplete: {problems}", self.failures[0].next_step
            ) from self.failures[0].__cause__


async def query_key(
    session: Session,
    topic: str,
    key: str,
    count: int,
    *,
    unique: bool = False,
    begin_ms: int | None = None,
    end_ms: int | None = None,
) -> KeyResult:
    """Ask each broker group for its newest messages with a key, or a sender's id if `unique`."""
    header = QueryMessageRequest(
        topic=topic,
        key=key,
        max_num=count,
        begin_timestamp=begin_ms or 0,
        end_timestamp=end_ms or _EVER_MS,
        unique_key_query=unique,
    )
    route, result = await session.route(topic), KeyResult()
    for name in sorted(route.lmq_absent or ()):
        result.failures.append(
            AdminError(
                f"the broker group {name} is down",
                f"Start it. If it is gone for good: mqadmin retireGroup -b {name} --lost",
            )
        )
    await gather(*(_ask(session, group, header, result) for group in route.broker_datas))
    result.messages.sort(key=lambda message: (message.store_timestamp_ms, message.broker_name))
    if unique and result.messages:
        result.failures.clear()
    return result


async def _ask(
    session: Session, group: BrokerData, header: QueryMessageRequest, result: KeyResult
) -> None:
    """Add the part of one broker group to a result."""
    name, code, response = group.broker_name, RequestCode.QUERY_MESSAGE, None
    try:
        if address := readable_address(group):
            accept = [ResponseCode.QUERY_NOT_FOUND, ResponseCode.SYSTEM_BUSY]
            response = await session.call_broker(address, code, header, accept=accept)
    except AdminError as e:
        result.failures.append(e)
        return
    if response and response.code == ResponseCode.SYSTEM_BUSY:
        problem = f"the broker group {name} is busy: {response.remark}"
        result.failures.append(AdminError(problem, "Repeat the query later"))
        return
    found = decode_records(response.body) if response else []
    for message in found:
        message.broker_name = name
    result.messages += found
    answer = QueryMessageResponse.of(response) if response and response.ext else None
    has_more = answer and answer.lmq_has_more
    if has_more or (has_more is None and len(found) >= min(header.max_num, _USUAL_LIMIT)):
        result.limited.append(name)
    if answer and answer.lmq_unindexed:
        problem = f"the broker group {name} keeps no key index"
        result.failures.append(AdminError(problem, "Set messageIndexEnable=true, and restart it"))
    is_elsewhere = not response or response.remark == ANSWERED_ELSEWHERE
    if is_elsewhere or not group.leader or (answer and answer.lmq_may_lag):
        result.failures.append(
            AdminError(
                f"the leader of {name} has not answered, and its other nodes may lack messages",
                "An election takes about a second. Try again, or check:"
                f" mqadmin clusterList -n {session.name_server}",
            )
        )


async def by_unique_id(session: Session, topic: str | None, msg_id: str) -> KeyResult:
    """Return the messages with a sender's id in a topic, or else in all topics of programs."""
    topics = [topic] if topic else [t for t in await session.topics() if not t.startswith(_OWN)]
    queries = (query_key(session, one, msg_id, _USUAL_LIMIT, unique=True) for one in topics)
    result = KeyResult()
    for one in await gather(*queries):
        result.messages += one.messages
        result.limited += one.limited
        result.failures += one.failures
    result.messages.sort(key=lambda message: message.store_timestamp_ms)
    return result

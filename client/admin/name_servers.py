"""Operations on name servers. They do not replicate to each other, so changes go to all."""

from collections.abc import Callable

from ledgermq.base.errors import LedgerMQError, PeerError
from ledgermq.client.errors import BrokerRefused
from ledgermq.remoting.bodies.route import ClusterInfo, KVTable, TopicRouteData
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.headers.broker import ChooseSideRequest
from ledgermq.remoting.headers.namesrv import (
    AddWritePermResponse,
    BrokerNameRequest,
    GetKVConfigResponse,
    KVConfigRequest,
    KVNamespaceRequest,
    PutKVConfigRequest,
    RouteRequest,
    WipeWritePermResponse,
)
from ledgermq.remoting.names import PERM_WRITE, SELF_TEST_TOPIC

from .brokers import properties
from .session import Session

# Its values are the queues of ordered topics, as in "broker-a:4;RaftNode00:4".
ORDER_NAMESPACE = "ORDER_TOPIC_CONFIG"

# Name server's address -> why its result is missing.
Problems = dict[str, LedgerMQError]


async def cluster_infos(session: Session) -> tuple[dict[str, ClusterInfo], Problems]:
    """Return the brokers that each name server has."""
    responses, problems = await session.ask_name_servers(RequestCode.GET_BROKER_CLUSTER_INFO)
    return {address: ClusterInfo.decode(r.body) for address, r in responses.items()}, problems


async def name_server_configs(session: Session) -> tuple[dict[str, dict[str, str]], Problems]:
    """Return the configuration of each name server."""
    responses, problems = await session.ask_name_servers(RequestCode.GET_NAMESRV_CONFIG)
    return {address: properties(r.body, address) for address, r in responses.items()}, problems


async def cluster_info_at(session: Session, address: str) -> ClusterInfo:
    """Return the brokers of one name server, which need not be among those of the session."""
    return await session.read(address, RequestCode.GET_BROKER_CLUSTER_INFO, ClusterInfo)


async def drained_at(session: Session, address: str) -> set[str]:
    """Return the broker groups that one name server keeps producers from, as far as it tells."""
    header = RouteRequest(topic=SELF_TEST_TOPIC, accept_standard_json_only=True)  # of every broker
    try:
        route = await session.read(
            address, RequestCode.GET_ROUTEINFO_BY_TOPIC, TopicRouteData, header
        )
    except LedgerMQError:
        return set()
    return {one.broker_name for one in route.queue_datas if not one.perm & PERM_WRITE}


async def security_status(session: Session, address: str) -> dict[str, str]:
    """Return a name server's `SecurityFiles.status`; only an administrator may ask."""
    return (await session.call_broker(address, RequestCode.GET_NAMESRV_CONFIG)).ext


async def set_name_server_key(session: Session, key: str, value: str) -> None:
    """Change a configuration key."""
    body = f"{key}={value}\n".encode()
    await session.update_name_servers(RequestCode.UPDATE_NAMESRV_CONFIG, body=body)


async def set_writable(
    session: Session,
    broker_name: str,
    *,
    writable: bool,
    warn: Callable[[str], None] = lambda _text: None,
) -> dict[str, int]:
    """Add or remove a broker's write permission in the routes; return the topics by name server.

    A name server forgets a removal at a restart, and when the broker registers changed topics.
    `warn` gets the reason why topics keep their permission.
    """
    add, wipe = RequestCode.ADD_WRITE_PERM_OF_BROKER, RequestCode.WIPE_WRITE_PERM_OF_BROKER
    header = BrokerNameRequest(broker_name=broker_name)
    replies = await session.update_name_servers(add if writable else wipe, header)
    for remark in {reply.remark for reply in replies.values() if reply.remark}:
        warn(remark)
    if writable:
        return {a: AddWritePermResponse.from_ext(r.ext).add_topic_count for a, r in replies.items()}
    return {a: WipeWritePermResponse.from_ext(r.ext).wipe_topic_count for a, r in replies.items()}


async def choose_side(session: Session, broker_name: str, address: str) -> None:
    """Give a copied group's routes to the side of this node, and fence the other side."""
    header = ChooseSideRequest(broker_name=broker_name, broker_addr=address)
    await session.update_name_servers(RequestCode.CHOOSE_SIDE, header)


async def get_value(session: Session, namespace: str, key: str) -> str:
    """Return a value of the key-value store.

    Raises:
        BrokerRefused: with QUERY_NOT_FOUND if there is none.
    """
    header = KVConfigRequest(namespace=namespace, key=key)
    response = await session.ask_name_server(RequestCode.GET_KV_CONFIG, header)
    return GetKVConfigResponse.from_ext(response.ext).value or ""


async def order_conf(session: Session, topic: str) -> str:
    """Return the queues of an ordered topic as in "a:8;b:8"; "" for another topic."""
    try:
        return await get_value(session, ORDER_NAMESPACE, topic)
    except BrokerRefused as e:
        if e.code == ResponseCode.QUERY_NOT_FOUND:
            return ""
        raise


async def get_values(session: Session, namespace: str) -> tuple[dict[str, str], Problems]:
    """Return the values of a namespace, from the first name server that has some."""
    code, header = RequestCode.GET_KVLIST_BY_NAMESPACE, KVNamespaceRequest(namespace=namespace)
    responses, problems = await session.ask_name_servers(code, header)
    return next((KVTable.decode(r.body).table for r in responses.values()), {}), {
        address: e
        for address, e in problems.items()
        if not (isinstance(e, PeerError) and e.code == ResponseCode.QUERY_NOT_FOUND)
    }


async def put_value(session: Session, namespace: str, key: str, value: str) -> None:
    """Store a value in the key-value store."""
    header = PutKVConfigRequest(namespace=namespace, key=key, value=value)
    await session.update_name_servers(RequestCode.PUT_KV_CONFIG, header)


async def delete_value(session: Session, namespace: str, key: str) -> None:
    """Delete a value from the key-value store."""
    header = KVConfigRequest(namespace=namespace, key=key)
    await session.update_name_servers(RequestCode.DELETE_KV_CONFIG, header)

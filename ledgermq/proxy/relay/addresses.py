"""Replaces the brokers' addresses in responses by those of the relay. No I/O."""

import re
from collections.abc import Collection, Mapping
from typing import Final

from ledgermq.remoting.bodies.route import BrokerData, TopicRouteData, group_of
from ledgermq.remoting.codes import RequestCode as Code
from ledgermq.remoting.message.store_host import with_store_host
from ledgermq.remoting.names import LEADER_ID

from .requests import PULLS, REPLIES, SENDS

_WITH_IDS: Final = SENDS | REPLIES
_WITH_RECORDS: Final = PULLS | {Code.POP_MESSAGE, Code.QUERY_MESSAGE, Code.VIEW_MESSAGE_BY_ID}
_ID_FIELD: Final = b'"msgId":"'
_OFFSET_DIGITS: Final = 16


def merge_names(route: TopicRouteData, groups: Collection[str]) -> None:
    """Give each of these groups one name, because Java sends a query or a reset to every name.

    A group takes the places of its write aliases among the queues, so each key keeps its queue.
    """
    merged = {
        name: group_of(name, groups)
        for name in (broker.broker_name for broker in route.broker_datas)
        if name not in groups and group_of(name, groups) in groups
    }
    route.broker_datas = [b for b in route.broker_datas if b.broker_name not in merged]
    if order := route.order_topic_conf:  # producers then ignore `queue_datas`
        route.order_topic_conf = re.sub(r"[^:;]+", lambda m: merged.get(m[0], m[0]), order)
        route.queue_datas = [q for q in route.queue_datas if q.broker_name not in merged]
    for queues in route.queue_datas:
        queues.broker_name = merged.get(queues.broker_name, queues.broker_name)


def readdress_brokers(
    brokers: Collection[BrokerData], addresses: Mapping[str, str], down: Collection[str]
) -> None:
    """Give each broker group the relay's address; one without a port keeps its own addresses.

    The relay is broker id 0 during an election too, because clients keep a route for 30 s.

    Args:
        brokers: the entries of a route, or of the list of all brokers.
        addresses: the relay's address for each broker group.
        down: the broker groups that have had no leader for longer than an election.
    """
    has_leader = any(broker.leader for broker in brokers)
    for broker in brokers:
        if address := addresses.get(group := group_of(broker.broker_name, addresses)):
            is_avoided = has_leader and group in down
            number = min(broker.broker_addrs, default=LEADER_ID) if is_avoided else LEADER_ID
            broker.broker_addrs = {number: address}


def readdress_response(code: int, data: bytes, host: bytes) -> bytes:
    """Put a packed host into the offset ids and records of a broker's response to request `code`.

    Java's queries by id and C++'s send-backs dial that host.
    """
    if code in _WITH_IDS and (at := data.find(_ID_FIELD) + len(_ID_FIELD)) >= len(_ID_FIELD):
        return _with_ids(data, at, host.hex().upper().encode())
    if code not in _WITH_RECORDS:
        return data
    body_at = 4 + int.from_bytes(data[:4])
    return data[:body_at] + with_store_host(data[body_at:], host)


def _with_ids(data: bytes, at: int, start: bytes) -> bytes:
    """Replace the start of each id in the list at byte `at`."""
    end = data.index(b'"', at)
    if end - at == len(start) + _OFFSET_DIGITS:
        return data[:at] + start + data[end - _OFFSET_DIGITS :]
    ids = b",".join([start + one[-_OFFSET_DIGITS:] for one in data[at:end].split(b",")])
    header_bytes = int.from_bytes(data[:4]) + len(ids) - (end - at)
    return b"".join((header_bytes.to_bytes(4), data[4:at], ids, data[end:]))

"""The table of all requests that a broker serves.

A new request is a function in this folder and a row here; `needs.py` and `operator_needs.py` in
`remoting/acl/` say who may send it.
"""

from collections.abc import Callable, Iterable
from enum import Enum, auto
from functools import partial
from typing import Final, NamedTuple

from ledgermq.broker.group.forward import Gate
from ledgermq.broker.state.features import Feature
from ledgermq.remoting.acl import requests as acl
from ledgermq.remoting.codes import RequestCode as Code
from ledgermq.remoting.command import RemotingCommand
from ledgermq.remoting.connection import Connection, FastPath, Handler, HandlerResult
from ledgermq.remoting.registry import ProcessorRegistry

from . import (
    acknowledgements,
    ask_consumer,
    assignments,
    broker_info,
    change_config,
    clients,
    groups,
    layouts,
    notification,
    offsets,
    operate,
    order_lock,
    other_nodes,
    pop,
    pull,
    query,
    queue_info,
    recall,
    reply,
    reset_offsets,
    send,
    send_back,
    topics,
    transactions,
    users,
)
from .batch_rules import BatchRules
from .broker import Broker
from .pull_batcher import PullBatcher
from .send_batcher import SendBatcher


class Where(Enum):
    """Which nodes run the handler of a request; the others forward it to the leader."""

    ANY = auto()
    LEADER = auto()
    # Slaves, too: they read their copy, and take commits of consumer offsets.
    SLAVE = auto()


class Row(NamedTuple):
    """A request and its handler.

    Attributes:
        feature: the request is part of it. A follower then checks the feature gate too, because an
            older leader would respond only that it does not know the request.
        features_of: returns the features of a request, if they depend on its content.
    """

    code: Code
    handle: Callable[[Broker, Connection, RemotingCommand], HandlerResult]
    where: Where
    feature: Feature | None = None
    features_of: Callable[[RemotingCommand], Iterable[Feature]] | None = None


ANY, LEADER, SLAVE = Where.ANY, Where.LEADER, Where.SLAVE

REQUESTS: Final[tuple[Row, ...]] = (
    # Store messages. Producers send their heartbeats, by which replies find them, to the leader.
    Row(Code.SEND_MESSAGE, send.send, LEADER),
    Row(Code.SEND_MESSAGE_V2, send.send, LEADER),
    Row(Code.SEND_BATCH_MESSAGE, send.send_batch, LEADER),
    Row(Code.CLIENT_LOST, send.client_lost, ANY),
    Row(Code.SEND_REPLY_MESSAGE, reply.reply, LEADER),
    Row(Code.SEND_REPLY_MESSAGE_V2, reply.reply, LEADER),
    Row(Code.CONSUMER_SEND_MSG_BACK, send_back.send_back, LEADER),
    Row(Code.END_TRANSACTION, transactions.end_transaction, LEADER),
    Row(Code.RECALL_MESSAGE, recall.recall, LEADER),
    # Deliver messages. Followers serve pulls themselves.
    Row(Code.PULL_MESSAGE, pull.pull, ANY),
    Row(Code.LITE_PULL_MESSAGE, pull.pull, ANY),
    Row(Code.POP_MESSAGE, pop.pop, LEADER),
    Row(Code.NOTIFICATION, notification.notify, LEADER),
    Row(Code.POLLING_INFO, notification.polling_info, LEADER),
    Row(Code.ACK_MESSAGE, acknowledgements.acknowledge, LEADER),
    Row(Code.BATCH_ACK_MESSAGE, acknowledgements.acknowledge_batch, LEADER),
    Row(Code.CHANGE_MESSAGE_INVISIBLETIME, acknowledgements.change_time, LEADER),
    # Clients and their shares of the queues. Each consumer asks any node, and all must get the same
    # list: a node that was started a moment ago has not received a heartbeat of every client.
    Row(Code.HEART_BEAT, clients.heartbeat, ANY),
    Row(Code.UNREGISTER_CLIENT, clients.unregister, ANY),
    Row(Code.CHECK_CLIENT_CONFIG, clients.check_client, ANY),
    Row(Code.GET_CONSUMER_LIST_BY_GROUP, clients.consumer_list, SLAVE),
    Row(Code.QUERY_ASSIGNMENT, assignments.query, LEADER),
    Row(Code.SET_MESSAGE_REQUEST_MODE, assignments.set_mode, LEADER),
    Row(Code.LOCK_BATCH_MQ, order_lock.lock, LEADER),
    Row(Code.UNLOCK_BATCH_MQ, order_lock.unlock, LEADER),
    Row(Code.NOTIFY_CONSUMER_IDS_CHANGED, other_nodes.notify, ANY),
    Row(Code.GET_KNOWN_CONSUMERS, other_nodes.consumers, ANY),
    Row(Code.GET_HELD_PULLS, other_nodes.held_pulls, ANY),
    # Consumer offsets. Consumers connect to every node, but only the leader has the newest ones.
    Row(Code.QUERY_CONSUMER_OFFSET, offsets.query_offset, SLAVE),
    Row(Code.UPDATE_CONSUMER_OFFSET, offsets.update_offset, SLAVE),
    Row(Code.GET_ALL_CONSUMER_OFFSET, offsets.all_offsets, ANY),
    Row(Code.GET_ALL_DELAY_OFFSET, offsets.delay_offsets, ANY),
    Row(Code.INVOKE_BROKER_TO_RESET_OFFSET, reset_offsets.reset, LEADER),
    Row(Code.INVOKE_BROKER_TO_GET_CONSUMER_STATUS, reset_offsets.status, LEADER),
    Row(Code.CLONE_GROUP_OFFSET, reset_offsets.clone, LEADER),
    # Queues and single messages. Clients send 33 to the address in the message id.
    Row(Code.SEARCH_OFFSET_BY_TIMESTAMP, queue_info.search_offset, SLAVE),
    Row(Code.GET_MAX_OFFSET, queue_info.max_offset, SLAVE),
    Row(Code.GET_MIN_OFFSET, queue_info.min_offset, SLAVE),
    Row(Code.GET_EARLIEST_MSG_STORETIME, queue_info.earliest_store_time, SLAVE),
    Row(Code.VIEW_MESSAGE_BY_ID, queue_info.view_message, ANY),
    Row(Code.QUERY_CONSUME_QUEUE, queue_info.query_queue, LEADER),
    Row(Code.QUERY_MESSAGE, query.query_message, ANY),
    # Topics
    Row(Code.UPDATE_AND_CREATE_TOPIC, topics.put_topic, LEADER, features_of=topics.features_of),
    Row(Code.UPDATE_AND_CREATE_TOPIC_LIST, topics.put_topics, LEADER),
    Row(Code.DELETE_TOPIC_IN_BROKER, topics.delete_topic, LEADER),
    Row(Code.GET_TOPIC_CONFIG, topics.topic_config, SLAVE),
    Row(Code.GET_TOPIC_STATS_INFO, topics.topic_stats, SLAVE),
    Row(Code.GET_ALL_TOPIC_CONFIG, topics.all_topics, ANY),
    Row(Code.GET_SYSTEM_TOPIC_LIST_FROM_BROKER, topics.system_topics, ANY),
    Row(Code.PREPARE_LAYOUT, layouts.prepare, LEADER, Feature.LAYOUTS),
    Row(Code.CHANGE_LAYOUT, layouts.change, LEADER),
    Row(Code.FORGET_BROKER, layouts.forget_broker, LEADER),
    Row(Code.GET_HOLDS, layouts.holds, LEADER),
    # Groups. A client may ask for the settings of one that was created a moment ago.
    Row(
        Code.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP,
        groups.put_group,
        LEADER,
        features_of=groups.features_of,
    ),
    Row(Code.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST, groups.put_groups, LEADER),
    Row(Code.DELETE_SUBSCRIPTIONGROUP, groups.delete_group, LEADER),
    Row(Code.GET_SUBSCRIPTIONGROUP_CONFIG, groups.group_config, SLAVE),
    Row(Code.GET_ALL_SUBSCRIPTIONGROUP_CONFIG, groups.all_groups, ANY),
    Row(Code.GET_CONSUMER_CONNECTION_LIST, groups.consumer_connections, SLAVE),
    Row(Code.GET_PRODUCER_CONNECTION_LIST, groups.producer_connections, LEADER),
    Row(Code.GET_ALL_PRODUCER_INFO, groups.all_producers, LEADER),
    Row(Code.GET_CONSUME_STATS, groups.consume_stats, SLAVE),
    Row(Code.GET_BROKER_CONSUME_STATS, groups.broker_consume_stats, LEADER),
    Row(Code.QUERY_TOPIC_CONSUME_BY_WHO, groups.consumed_by, SLAVE),
    Row(Code.GET_CONSUMER_RUNNING_INFO, ask_consumer.running_info, ANY),
    Row(Code.CONSUME_MESSAGE_DIRECTLY, ask_consumer.consume_directly, ANY),
    # Users. Every node has a copy, and the brokers of a cluster exchange their changes.
    Row(Code.AUTH_CREATE_USER, users.create_user, SLAVE, Feature.USERS),
    Row(Code.AUTH_UPDATE_USER, users.update_user, SLAVE, Feature.USERS),
    Row(Code.AUTH_DELETE_USER, users.delete_user, SLAVE, Feature.USERS),
    Row(Code.AUTH_CREATE_ACL, users.put_rules, SLAVE, Feature.USERS),
    Row(Code.AUTH_UPDATE_ACL, users.put_rules, SLAVE, Feature.USERS),
    Row(Code.AUTH_DELETE_ACL, users.delete_rules, SLAVE, Feature.USERS),
    Row(Code.AUTH_GET_USER, users.get_user, ANY),
    Row(Code.AUTH_LIST_USER, users.list_users, ANY),
    Row(Code.AUTH_GET_ACL, users.get_rules, ANY),
    Row(Code.AUTH_LIST_ACL, users.list_rules, ANY),
    Row(Code.GET_USER_CHANGES, users.changes, ANY),
    Row(Code.CHECK_ACCESS, users.check_access, ANY),
    # The broker itself. The leader decides which log files its group removes.
    Row(Code.GET_BROKER_CONFIG, broker_info.broker_config, ANY),
    Row(Code.UPDATE_BROKER_CONFIG, change_config.update_config, ANY),
    Row(Code.GET_BROKER_RUNTIME_INFO, broker_info.runtime_info, ANY),
    Row(Code.VIEW_BROKER_STATS_DATA, broker_info.stats_data, ANY),
    Row(Code.GET_BROKER_HA_STATUS, broker_info.slaves, ANY),
    Row(Code.CLEAN_EXPIRED_CONSUMEQUEUE, operate.nothing_left, ANY),
    Row(Code.CLEAN_UNUSED_TOPIC, operate.nothing_left, ANY),
    Row(Code.DELETE_EXPIRED_COMMITLOG, operate.delete_expired, LEADER),
    Row(Code.TRANSFER_LEADERSHIP, operate.transfer_leadership, LEADER),
    Row(Code.CHANGE_MEMBERS, operate.change_members, LEADER),
    Row(Code.REACHES_NAME_SERVER, operate.reaches_name_server, ANY),
)


def make_registry(broker: Broker, gate: Gate) -> ProcessorRegistry:
    """Register all handlers, behind the checks of access and, for the leader's, the gate."""
    config, access = broker.config, broker.access
    registry = ProcessorRegistry()
    everywhere = {ANY, SLAVE} if config.is_slave else {ANY}
    for row in REQUESTS:
        handler: Handler = partial(row.handle, broker)
        if row.where not in everywhere:
            handler = gate.wrap(row.code, handler)
        registry.add(row.code, _requiring_feature(row, broker, handler))
    acl.register(registry, acl.RuleService(access, lambda: _place(broker)))
    batched_sends = _batched_sends(broker, gate)
    registry.add_batched(Code.SEND_MESSAGE_V2, batched_sends)
    registry.add_batched(Code.SEND_BATCH_MESSAGE, batched_sends)
    if access.guard is None:
        batched_pulls = PullBatcher(broker).serve
        registry.add_batched(Code.PULL_MESSAGE, batched_pulls)
        registry.add_batched(Code.LITE_PULL_MESSAGE, batched_pulls)
    return access.guarded(registry)


def _batched_sends(broker: Broker, gate: Gate) -> FastPath:
    node, config, guard = broker.node, broker.config, broker.access.guard
    admits = guard.admits if guard else None
    rules = BatchRules(node, config, broker.answers, broker.delivery.hold, admits)
    return SendBatcher(node, config, rules, broker.recent, gate).serve


def _requiring_feature(row: Row, broker: Broker, handler: Handler) -> Handler:
    if row.feature is None and row.features_of is None:
        return handler

    def checked(connection: Connection, command: RemotingCommand) -> HandlerResult:
        for feature in row.features_of(command) if row.features_of else [row.feature]:
            if feature and not feature.is_in_use(broker.metadata):
                broker.node.require(feature)
        return handler(connection, command)

    return checked


def _place(broker: Broker) -> acl.Place:
    config = broker.config
    return acl.Place(config.broker_cluster_name, config.broker_name, config.address)

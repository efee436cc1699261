"""The relay's rules: configuration, ports, addresses, repeats and restored memberships."""

from types import SimpleNamespace

import pytest

from ledgermq.namesrv.write_aliases import add_aliases
from ledgermq.proxy.config import read_config, relay_keys
from ledgermq.proxy.relay import ports
from ledgermq.proxy.relay.addresses import merge_names, readdress_brokers, readdress_response
from ledgermq.proxy.relay.membership import Membership, Producers
from ledgermq.proxy.relay.requests import Request, substitute
from ledgermq.remoting import frame
from ledgermq.remoting.acl.needs import Need, Perm
from ledgermq.remoting.acl.relayed import accept_relay
from ledgermq.remoting.acl.rules import Policy, Rule
from ledgermq.remoting.acl.white_addresses import WhiteAddresses
from ledgermq.remoting.bodies.consumer import LockBatchBody, LockOkBody
from ledgermq.remoting.bodies.heartbeat import ConsumerData, HeartbeatData, ProducerData
from ledgermq.remoting.bodies.route import BrokerData, QueueData, TopicRouteData
from ledgermq.remoting.bodies.stats import MessageQueue
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand, request, response
from ledgermq.remoting.message.ids import offset_msg_id, pack_host


def data_of(command):
    return frame.encode(command)[4:]


def test_upstreams_keys_alone_open_no_port(tmp_path):
    file = tmp_path / "rmq-proxy.json"
    file.write_text('{"remotingListenPort": 0, "remotingAccessAddr": ""}')
    config, [warning] = read_config(file, {}, {}).checked()
    assert not config.enable_remoting_relay
    assert "no effect without enableRemotingRelay=true" in warning


@pytest.mark.parametrize("has_file", [False, True])
def test_option_without_a_file_serves_no_grpc(has_file):
    config, _ = read_config(None, relay_keys("9000", has_file=has_file), {}).checked()
    assert (config.enable_remoting_relay, config.enable_grpc) == (True, has_file)


@pytest.mark.parametrize(
    ("key", "value", "problem"),
    [
        ("remotingGroupPorts", "a:9000;b:9000", "twice"),
        ("remotingGroupPorts", "a:9000;b:9002", "also listens 2 below"),
        ("remotingGroupPorts", "a", "RaftNode00:8080"),
        ("remotingAccessAddr", "host:x", "192.0.2.7:18080"),
        ("enableRemotingRelay", "false", "enableGrpc=false needs"),
    ],
)
def test_invalid_settings_are_rejected(key, value, problem):
    [found] = read_config(None, relay_keys("9000", has_file=False) | {key: value}, {}).problems
    assert problem in found


def test_number_that_two_groups_have_claimed_is_never_used():
    claims = {(0, "retired"), (1, "a"), (1, "b")}
    claims |= ports.new_claims(claims, ["b", "a"])
    assert ports.numbers_of(claims) == {"retired": 0, "a": 2, "b": 3}


def test_every_id_of_a_batch_names_the_relay():
    def ids(*host):
        return {"msgId": ",".join(offset_msg_id(*host, offset) for offset in (5, 700))}

    data = data_of(response(0, ext=ids("10.0.0.1", 10911)))
    changed = readdress_response(RequestCode.SEND_BATCH_MESSAGE, data, pack_host("[::1]:8080"))
    assert frame.decode(changed).ext == ids("::1", 8080)


def test_a_group_may_have_an_at_sign():
    brokers = [BrokerData(broker_name=n, broker_addrs={0: "x"}) for n in ("e@a", "e@a@1", "e@1")]
    readdress_brokers(brokers, {"e": "r:1", "e@a": "r:11"}, ())
    assert [broker.leader for broker in brokers] == ["r:11", "r:11", "r:1"]


@pytest.mark.parametrize(("down", "number"), [((), 0), (["b"], 2)])
def test_route_avoids_a_group_only_after_the_time_of_an_election(down, number):
    brokers = [BrokerData(broker_name=n, broker_addrs={i: "x"}) for n, i in (("a", 0), ("b", 2))]
    readdress_brokers(brokers, {"a": "r:1", "b": "r:11"}, down)
    assert [broker.broker_addrs for broker in brokers] == [{0: "r:1"}, {number: "r:11"}]


@pytest.mark.parametrize(
    ("code", "language", "age_ms", "expected"),
    [
        (RequestCode.ACK_MESSAGE, "JAVA", 2000, None),
        (RequestCode.POP_MESSAGE, "JAVA", 10, None),
        (RequestCode.POP_MESSAGE, "JAVA", 2000, ResponseCode.POLLING_TIMEOUT),
        (RequestCode.POP_MESSAGE, "PYTHON", 2000, ResponseCode.SERVICE_NOT_AVAILABLE),
        (RequestCode.DELETE_TOPIC_IN_BROKER, "JAVA", 0, ResponseCode.SERVICE_NOT_AVAILABLE),
    ],
)
def test_what_is_repeated_at_the_next_leader(code, language, age_ms, expected):
    data = data_of(RemotingCommand(code, language=language))
    reply = substitute(Request(code, data, 0, attempts=1), age_ms)
    assert (reply and reply.code) == expected


def test_membership_keeps_subscriptions_and_later_unregistrations_until_they_expire():
    def beat(*groups, **more):
        consumers = [ConsumerData(group_name=group) for group in groups]
        return request(34, body=HeartbeatData(consumer_data_set=consumers, **more).encode())

    kept = Membership(Producers())
    kept.update(beat("a"), b"old ", 0)
    kept.update(beat("a", "b"), b"both ", 0)
    kept.update(beat("a", "b", without_sub=True), b"short ", 100_000)
    for _ in range(2):
        kept.update(request(35, {"consumerGroup": "a"}), b"left", 100_000)
    kept.expire(200_000)
    assert kept.frames(locks=False) == b"both left"
    kept.expire(220_000)
    assert (kept.size, kept.has_consumers) == (0, False)


def test_membership_never_restores_a_released_or_refused_lock():
    def queues(*ids):
        return [MessageQueue(topic="T", broker_name="b", queue_id=number) for number in ids]

    def lock(wanted, granted):
        asked = request(41, body=LockBatchBody(mq_set=wanted).encode())
        reply = response(0, body=LockOkBody(lock_ok_mq_set=granted).encode())
        kept.locked(data_of(asked), data_of(reply), 0)

    kept = Membership(Producers())
    for ids in ((0, 1), (1,), (2,)):
        lock(queues(*ids), queues(*ids))
    lock(queues(3, 4), queues(3))
    kept.update(request(42, body=LockBatchBody(mq_set=queues(1)).encode()), b"", 0)
    [restored] = frame.CommandDecoder().feed(kept.frames(locks=True))
    assert LockBatchBody.decode(restored.body).mq_set == queues(2)


@pytest.mark.parametrize(
    ("relay", "client", "expected"),
    [
        ("10.0.0.5", "192.0.2.1", "192.0.2.1:7"),
        ("10.0.0.6", "192.0.2.1", "192.0.2.1 via 10.0.0.6:7"),
        ("10.0.0.5", "::ffff:127.0.0.1", "127.0.0.1 via 10.0.0.5:7"),
        ("10.0.0.5", "10.0.0.5", "10.0.0.5 via 10.0.0.5:7"),
        ("10.0.0.5", "10.0.0.1", "10.0.0.1 via 10.0.0.5:7"),
        ("10.0.0.5", "any\ntext", "unknown via 10.0.0.5:7"),
    ],
)
def test_only_a_trusted_relay_names_a_client_and_never_a_local_one(relay, client, expected):
    connection = SimpleNamespace(remote=f"{relay}:7", local="10.0.0.1:10911")
    accept_relay(connection, request(0, {"client": client}), WhiteAddresses(["10.0.0.5"]))
    assert connection.remote == expected


@pytest.mark.parametrize("source", ["192.0.2.1", "10.0.0.6"])
def test_unverified_address_gains_no_right_and_escapes_no_denial(source):
    need, host = Need.topic("T", Perm.PUB), "192.0.2.1 via 10.0.0.6"
    assert not Policy([Rule("Topic:T", ["Pub"], "Allow", [source])]).allows(need, host)
    denying = Policy([Rule("Topic:T", ["Pub"], "Deny", [source]), Rule("Topic:*", ["Pub"])])
    assert not denying.allows(need, host)


@pytest.mark.parametrize("topic", ["T", "TBW102"])
def test_merged_names_keep_the_list_of_queues(topic):
    def choices():
        if route.order_topic_conf:
            return route.order_topic_conf.split(";")
        return sorted(f"{q.broker_name}:{q.write_queue_nums}" for q in route.queue_datas)

    route = TopicRouteData(
        queue_datas=[QueueData(broker_name=name, write_queue_nums=4, perm=6) for name in "ab"],
        broker_datas=[BrokerData(broker_name=name) for name in "ab"],
    )
    add_aliases(route, topic, lambda _: ["x:1", "y:1", "z:1"])
    wanted = ["a:4" if choice.startswith("a") else choice for choice in choices()]
    merge_names(route, ["a"])
    assert choices() == wanted
    assert [broker.broker_name for broker in route.broker_datas] == ["a", "b", "b@1", "b@2"]


def test_next_leader_gets_only_the_newest_connection_of_a_producer():
    producers = Producers()
    connections = [Membership(producers) for _ in range(3)]
    for membership, client in zip(connections, "aba", strict=True):
        data = HeartbeatData(client_id=client, producer_data_set=[ProducerData(group_name="p")])
        membership.update(request(RequestCode.HEART_BEAT, body=data.encode()), client.encode(), 0)
    for membership in connections:
        membership.expire(1)
    assert [membership.frames(locks=False) for membership in connections] == [b"", b"b", b"a"]

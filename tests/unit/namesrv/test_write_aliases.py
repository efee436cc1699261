"""Routes with write aliases: no two names have the same address, and the queues stay."""

from dataclasses import replace

import pytest

from ledgermq.namesrv.encoded_routes import EncodedRoutes, Extras
from ledgermq.namesrv.route_table import RouteTable
from ledgermq.namesrv.write_aliases import send_addresses
from ledgermq.remoting.bodies.registration import TopicConfig
from ledgermq.remoting.bodies.route import TopicRouteData
from ledgermq.remoting.names import DEFAULT_TOPIC

from .test_route_table import GROUP, N0, N1, N2, reg, topics

NODES = ("n0", "n1", "n2")
ADDRESSES = {"n0": N0, "n1": N1, "n2": N2}


def node(name, broker_id, **more):
    return reg(ADDRESSES[name], broker_id, node=name, nodes=NODES, **more)


def group(leader="n0", living=NODES, term=1, **more):
    """A table with these nodes registered."""
    table = RouteTable()
    more.setdefault("topics", topics("T", "U"))
    for n, name in enumerate(NODES):
        if name in living:
            is_leader = name == leader
            found = node(name, 0 if is_leader else n + 1, **(more if is_leader else {}))
            table.register(replace(found, version=replace_term(found, term)), 0)
    return table


def replace_term(registration, term):
    version = registration.version
    version.state_version = term
    return version


def route(table, topic="T", order=None, *, extras=Extras.WRITE_ALIASES):
    return TopicRouteData.decode(EncodedRoutes(table).get(topic, order, extras=extras))


def alias_addresses(found):
    return {
        b.broker_name.removeprefix(f"{GROUP}@"): b.broker_addrs[0]
        for b in found.broker_datas
        if "@" in b.broker_name
    }


def chosen(found):
    """The names from which a producer chooses, in order, without the number of queues."""
    return [choice.partition(":")[0] for choice in found.order_topic_conf.split(";")]


def test_a_group_of_one_node_has_no_aliases():
    assert send_addresses(("n0",), {"n0": N0}, "n0") == []


CASES = [
    ("n0", NODES, [N0, N1, N2]),
    ("n2", NODES, [N2, N0, N1]),
    ("n1", ("n1", "n2"), [N1, N2, N2]),
    (None, ("n1", "n2"), [N1, N2, N2]),
    ("n1", ("n1",), [N1, N1, N1]),
]


@pytest.mark.parametrize(("leader", "living", "addresses"), CASES)
def test_aliases_point_to_living_followers(leader, living, addresses):
    assert send_addresses(NODES, {n: ADDRESSES[n] for n in living}, leader) == addresses


@pytest.mark.parametrize(("leader", "living", "addresses"), [c for c in CASES if c[0]])
def test_a_producer_chooses_from_names_with_different_addresses(leader, living, addresses):
    """A send is tried under three names: one dead node may have only one of them."""
    found = route(group(leader, living))
    known = {b.broker_name: b.broker_addrs[0] for b in found.broker_datas}
    names = set(chosen(found))
    assert sorted(known[name] for name in names) == sorted(set(addresses))
    assert len(chosen(found)) == 8


def test_aliases_accept_sends_only():
    found = route(group())
    assert alias_addresses(found) == {"1": N1, "2": N2}
    real, *aliases = found.queue_datas
    assert (real.broker_name, real.perm, real.read_queue_nums) == (GROUP, 6, 4)
    assert [(q.perm, q.read_queue_nums, q.write_queue_nums) for q in aliases] == [(2, 0, 4)] * 2


def test_most_sends_go_to_the_leader_and_each_queue_gets_as_many():
    choices = route(group()).order_topic_conf.split(";")
    assert choices.count(f"{GROUP}:4") / len(choices) == 0.75
    assert {choice.rpartition(":")[2] for choice in choices} == {"4"}


def test_an_alias_has_the_route_of_its_broker():
    """RocketMQ's proxy looks for the address of a broker in the route of a topic of that name."""
    table = group(topics=topics(GROUP, "T"))
    assert alias_addresses(route(table, f"{GROUP}@1")) == {"1": N1, "2": N2}
    for unknown in (f"{GROUP}@3", f"{GROUP}@", "T@1", "@1"):
        assert EncodedRoutes(table).get(unknown, extras=Extras.WRITE_ALIASES) is None
    assert EncodedRoutes(table).get(f"{GROUP}@1") is None


def test_a_follower_takes_sends_for_the_group_while_there_is_no_leader():
    """Java keeps such a route for 30 s, and leaves out no group of the order configuration."""
    table = group()
    table.close_session(f"connection of {N0}")
    assert set(chosen(route(table))) == {GROUP, f"{GROUP}@1"}
    assert route(table).broker_datas[0].broker_addrs == {0: N1, 2: N1, 3: N2}
    assert 0 not in route(table, extras=Extras.NONE).broker_datas[0].broker_addrs
    assert 0 not in table.cluster_info().broker_addr_table[GROUP].broker_addrs


def with_settings(**settings):
    return {"T": TopicConfig(topic_name="T", **settings)}


@pytest.mark.parametrize(
    ("table", "order"),
    [
        pytest.param(lambda: group(topics=topics("T", perm=4)), None, id="not writable"),
        pytest.param(lambda: group(topics=with_settings(order=True)), None, id="ordered"),
        pytest.param(
            lambda: group(topics=with_settings(attributes={"message.type": "FIFO"})),
            None,
            id="FIFO",
        ),
        pytest.param(group, f"{GROUP}:4", id="with an order configuration"),
    ],
)
def test_topics_without_aliases(table, order):
    found = route(table(), order=order)
    assert alias_addresses(found) == {}
    assert found.order_topic_conf == order


def test_topics_of_consumer_groups_have_no_aliases():
    table = group(topics=topics("%RETRY%CG", "%DLQ%CG"))
    assert (
        alias_addresses(route(table, "%RETRY%CG")) == alias_addresses(route(table, "%DLQ%CG")) == {}
    )


def test_group_has_no_aliases_while_a_member_does_not_forward_sends():
    table = group()
    table.register(reg(N2, 3), 1)  # a node of Java
    assert alias_addresses(route(table)) == {}
    table.register(node("n2", 3), 2)
    assert len(alias_addresses(route(table))) == 2


def test_topic_in_many_groups_has_no_aliases():
    table = group()
    for n in range(16):
        assert alias_addresses(route(table))
        table.register(reg(f"10.0.0.1:{n}", 0, name=f"b{n}", topics=topics("T")), 0)
    assert alias_addresses(route(table)) == {}


def test_write_permission_that_an_operator_wipes_removes_the_aliases():
    table = group()
    table.wipe_write_perm(GROUP)
    assert alias_addresses(route(table)) == {}


def test_other_brokers_keep_their_share():
    table = group()
    table.register(reg("10.0.0.1:1", 0, name="java", topics=topics("T")), 0)
    choices = route(table).order_topic_conf.split(";")
    assert choices.count("java:4") == sum(c.startswith(GROUP) for c in choices) == 8


@pytest.mark.parametrize(("living", "readable"), [(NODES, [8, 8]), (("n0", "n1"), [8, 0])])
def test_java_uses_the_aliases_of_the_default_topic_for_new_topics(living, readable):
    """As many queues as can be read, so none of an alias that has the address of another one."""
    found = route(group(living=living, topics=topics(DEFAULT_TOPIC, queues=8)), DEFAULT_TOPIC)
    assert [q.read_queue_nums for q in found.queue_datas[1:]] == readable
    assert found.order_topic_conf is None


def test_aliases_appear_in_no_other_answer():
    table = group()
    assert list(table.cluster_info().broker_addr_table) == [GROUP]
    assert table.topics() == ["T", "U"]
    assert alias_addresses(route(table, extras=Extras.NONE)) == {}

"""The rules of the route table; clock and connections are plain numbers."""

import pytest

from ledgermq.base.errors import PeerError
from ledgermq.namesrv.members import DEFAULT_EXPIRY_MS, Registration
from ledgermq.namesrv.route_table import FLAG_UNIT, FLAG_UNIT_SUB, RouteTable
from ledgermq.remoting.bodies.registration import DataVersion, TopicConfig
from ledgermq.remoting.bodies.route import QueueData

GROUP = "RaftNode00"
N0, N1, N2 = "127.0.0.1:30911", "127.0.0.1:30921", "127.0.0.1:30931"


def topics(*names, queues=4, perm=6, flags=0):
    return {
        name: TopicConfig(
            topic_name=name,
            read_queue_nums=queues,
            write_queue_nums=queues,
            perm=perm,
            topic_sys_flag=flags,
        )
        for name in names
    }


def reg(addr=N0, broker_id=0, *, name=GROUP, cluster="RaftCluster", term=0, counter=1, **more):
    """A registration; the default session is the address."""
    more.setdefault("session", f"connection of {addr}")
    return Registration(
        cluster=cluster,
        broker_name=name,
        broker_id=broker_id,
        addr=addr,
        version=DataVersion(state_version=term, counter=counter),
        **more,
    )


def group_of_three(table=None, term=1, now_ms=0):
    table = table or RouteTable()
    table.register(reg(N0, 0, term=term, topics=topics("T")), now_ms)
    table.register(reg(N1, 2), now_ms)
    table.register(reg(N2, 3), now_ms)
    return table


def addrs(table, name=GROUP):
    group = table.member_group(name)
    return group.broker_addrs if group else None


def perm_of(table, topic="T"):
    return table.route(topic).queue_datas[0].perm


# --- registering --------------------------------------------------------------------------------


def test_route_has_the_leaders_topics_and_all_members():
    table = group_of_three()

    route = table.route("T")

    assert route.queue_datas == [
        QueueData(broker_name=GROUP, read_queue_nums=4, write_queue_nums=4, perm=6)
    ]
    [group] = route.broker_datas
    assert (group.cluster, group.broker_name) == ("RaftCluster", GROUP)
    assert group.broker_addrs == {0: N0, 2: N1, 3: N2}


def test_unknown_topic_has_no_route():
    assert group_of_three().route("nobody's") is None


def test_a_groups_follower_registers_no_topics():
    """The group soon has a leader, and may have deleted a topic that this follower still has."""
    table = RouteTable()

    table.register(reg(N1, 2, topics=topics("T"), node="n1", nodes=("n0", "n1")), 0)

    assert table.topics() == []
    assert addrs(table) == {2: N1}


@pytest.mark.parametrize("acts", [None, False], ids=["4.x", "5.x"])
def test_lowest_slave_registers_topics_without_a_master(acts):
    """Otherwise consumers lose what it has, if it or this name server is restarted meanwhile."""
    table = RouteTable()

    table.register(reg(N2, 2, enable_acting_master=acts, topics=topics("T", "old")), 0)
    table.register(reg(N1, 1, enable_acting_master=acts, topics=topics("T", queues=8)), 0)
    table.register(reg(N2, 2, enable_acting_master=acts, topics=topics("T"), counter=2), 0)

    route = table.route("T")
    assert [q.read_queue_nums for q in route.queue_datas] == [8], "the lowest id's word counts"
    assert addrs(table) == {1: N1, 2: N2}

    table.register(reg(N0, 0, enable_acting_master=acts, topics=topics("T", queues=16)), 0)
    table.register(reg(N1, 1, enable_acting_master=acts, topics=topics("T"), counter=3), 0)
    assert [q.read_queue_nums for q in table.route("T").queue_datas] == [16]


def test_follower_gets_the_leaders_address():
    table = RouteTable()
    table.register(reg(N0, 0, ha_addr="127.0.0.1:30912"), 0)

    outcome = table.register(reg(N1, 2), 0)

    assert (outcome.master_addr, outcome.master_ha_addr) == (N0, "127.0.0.1:30912")


@pytest.mark.parametrize("broker_id", [0, 2], ids=["leader", "follower without a leader"])
def test_leader_gets_no_master_address(broker_id):
    outcome = RouteTable().register(reg(N1, broker_id), 0)

    assert (outcome.master_addr, outcome.master_ha_addr) == ("", "")


def test_first_is_set_for_new_members_and_role_changes():
    table = RouteTable()

    firsts = [
        table.register(r, 0).first
        for r in (reg(N0, 1), reg(N0, 1), reg(N0, 0), reg(N0, 0), reg(N0, 0, name="Other"))
    ]

    assert firsts == [True, False, True, False, True]


def test_leader_sets_the_cluster():
    table = RouteTable()
    table.register(reg(N1, 2, cluster="old"), 0)
    table.register(reg(N2, 3, cluster="ignored"), 0)
    assert table.cluster_info().cluster_addr_table == {"old": [GROUP]}

    table.register(reg(N0, 0, cluster="new"), 0)

    assert table.cluster_info().cluster_addr_table == {"new": [GROUP]}


# --- role changes -------------------------------------------------------------------------------


def test_new_leader_replaces_the_old_one_and_loses_its_old_id():
    table = group_of_three(term=1)

    table.register(reg(N1, 0, term=2, topics=topics("T")), 0)

    assert addrs(table) == {0: N1, 3: N2}


def test_old_leader_can_register_as_follower():
    table = group_of_three(term=1)
    table.register(reg(N1, 0, term=2, topics=topics("T")), 0)

    table.register(reg(N0, 1), 0)

    assert addrs(table) == {0: N1, 1: N0, 3: N2}


def test_id_change_removes_only_the_members_old_entry():
    table = group_of_three(term=1)

    table.register(reg(N0, 1), 0)

    assert addrs(table) == {1: N0, 2: N1, 3: N2}
    assert table.route("T").queue_datas != []


def test_last_member_keeps_topics_when_its_id_changes():
    table = RouteTable()
    table.register(reg(N0, 0, topics=topics("T")), 0)

    table.register(reg(N0, 1), 0)

    assert addrs(table) == {1: N0}
    assert table.topics() == ["T"]


def test_address_moves_to_a_new_broker_name():
    table = RouteTable()
    table.register(reg(N0, 0, topics=topics("T")), 0)

    table.register(reg(N0, 0, name="Renamed"), 0)

    assert addrs(table) is None
    assert addrs(table, "Renamed") == {0: N0}
    assert table.topics() == []


def test_new_leader_sets_topics_with_an_unchanged_data_version():
    table = RouteTable()
    table.register(reg(N0, 0, topics=topics("T", queues=4)), 0)
    table.register(reg(N1, 2), 0)

    table.register(reg(N1, 0, topics=topics("T", queues=8)), 0)

    assert table.route("T").queue_datas[0].write_queue_nums == 8


# --- a stale leader -----------------------------------------------------------------------------


def test_stale_leaders_registration_changes_nothing():
    table = group_of_three(term=1)
    table.register(reg(N1, 0, term=2, topics=topics("T")), 0)

    outcome = table.register(reg(N0, 0, term=1, topics=topics("stale")), 10)

    assert not outcome.accepted
    assert addrs(table) == {0: N1, 3: N2}
    assert table.topics() == ["T"]


@pytest.mark.parametrize(
    ("term", "now_ms"),
    [
        pytest.param(5, 0, id="an equal term may take id 0: Java's brokers always say 0"),
        pytest.param(6, 0, id="a higher term takes id 0"),
        pytest.param(4, DEFAULT_EXPIRY_MS + 1, id="a silent holder does not stop a lower term"),
    ],
)
def test_id_0_needs_a_term_not_below_a_live_holders(term, now_ms):
    table = RouteTable()
    table.register(reg(N0, 0, term=5), 0)

    assert table.register(reg(N1, 0, term=term), now_ms).accepted
    assert addrs(table) == {0: N1}


def test_member_is_alive_until_its_deadline():
    table = RouteTable()
    table.register(reg(N0, 0, term=5), 0)

    assert not table.register(reg(N1, 0, term=4), DEFAULT_EXPIRY_MS).accepted


def test_leader_can_register_again_with_a_lower_term():
    table = RouteTable()
    table.register(reg(N0, 0, term=5), 0)

    assert table.register(reg(N0, 0, term=1), 1).accepted, "its store was wiped"


# --- changed topics -----------------------------------------------------------------------------


def test_unchanged_version_only_adds_missing_topics():
    table = RouteTable()
    table.register(reg(topics=topics("T", queues=4)), 0)

    table.register(reg(topics=topics("T", "New", queues=8)), 0)

    assert table.route("T").queue_datas[0].read_queue_nums == 4
    assert table.route("New").queue_datas[0].read_queue_nums == 8


def test_changed_version_updates_topics():
    table = RouteTable()
    table.register(reg(topics=topics("T", queues=4)), 0)

    table.register(reg(topics=topics("T", queues=8), counter=2), 0)

    assert table.route("T").queue_datas[0].read_queue_nums == 8


def test_keeps_topics_missing_from_a_registration():
    table = RouteTable()
    table.register(reg(topics=topics("A", "B")), 0)

    table.register(reg(topics=topics("A"), counter=2), 0)

    assert table.topics() == ["A", "B"]


def test_removes_missing_topics_if_configured():
    table = RouteTable()
    table.register(reg(topics=topics("A", "B")), 0)
    table.register(reg(N1, 0, name="Other", topics=topics("B")), 0)

    table.register(reg(topics=topics("A"), counter=2), 0, drop_missing_topics=True)

    assert table.topics() == ["A", "B"]
    assert [q.broker_name for q in table.route("B").queue_datas] == ["Other"]


# --- leaving ------------------------------------------------------------------------------------


def test_unregister_removes_one_member():
    table = group_of_three()

    assert table.unregister(GROUP, N0, f"connection of {N0}")

    assert addrs(table) == {2: N1, 3: N2}


@pytest.mark.parametrize(
    ("name", "addr"),
    [(GROUP, "127.0.0.1:1"), ("Other", N0)],
    ids=["unknown address", "address of another name"],
)
def test_unregister_of_an_unknown_broker_changes_nothing(name, addr):
    table = group_of_three()

    assert not table.unregister(name, addr, f"connection of {addr}")
    assert addrs(table) == {0: N0, 2: N1, 3: N2}


def test_late_unregister_does_not_remove_a_restarted_broker():
    """The broker restarted before the name server processed the old process's request."""
    table = group_of_three()
    table.register(reg(N0, 0, term=1, topics=topics("T"), session="new"), 0)

    assert not table.unregister(GROUP, N0, f"connection of {N0}")
    assert addrs(table) == {0: N0, 2: N1, 3: N2}
    assert table.unregister(GROUP, N0, "new")


def test_topics_remain_while_the_group_has_a_member():
    table = group_of_three()
    table.unregister(GROUP, N0, f"connection of {N0}")

    route = table.route("T")

    assert route.broker_datas[0].broker_addrs == {2: N1, 3: N2}
    assert len(route.queue_datas) == 1


def test_topics_are_removed_with_the_last_member():
    table = group_of_three()
    table.register(reg("10.0.0.9:1", 0, name="Other", topics=topics("T", "Mine")), 0)
    for addr in (N0, N1, N2):
        table.unregister(GROUP, addr, f"connection of {addr}")

    assert addrs(table) is None
    assert [q.broker_name for q in table.route("T").queue_datas] == ["Other"]

    table.unregister("Other", "10.0.0.9:1", "connection of 10.0.0.9:1")

    assert table.topics() == []
    assert table.cluster_info().broker_addr_table == {}
    assert table.cluster_info().cluster_addr_table == {}


def test_closed_connection_removes_its_members():
    table = group_of_three()

    gone = table.close_session(f"connection of {N0}")

    assert [(m.broker_name, m.broker_id, m.addr) for m in gone] == [(GROUP, 0, N0)]
    assert addrs(table) == {2: N1, 3: N2}


def test_late_close_of_an_old_connection_removes_nothing():
    table = group_of_three()
    table.register(reg(N0, 0, term=1, topics=topics("T"), session="new"), 0)

    assert table.close_session(f"connection of {N0}") == []
    assert addrs(table) == {0: N0, 2: N1, 3: N2}


def test_members_expire_after_their_own_timeout():
    table = RouteTable()
    table.register(reg(N0, 0), 0)
    table.register(reg(N1, 2, expiry_ms=1000), 0)

    assert [m.addr for m in table.expire(1000)] == []
    assert [m.addr for m in table.expire(1001)] == [N1]
    assert [m.addr for m in table.expire(DEFAULT_EXPIRY_MS)] == []
    assert [m.addr for m in table.expire(DEFAULT_EXPIRY_MS + 1)] == [N0]
    assert addrs(table) is None


def test_registration_extends_the_deadline():
    table = RouteTable()
    table.register(reg(N0, 0), 0)
    table.register(reg(N0, 0), 100_000)

    assert table.expire(DEFAULT_EXPIRY_MS + 1) == []


# --- version queries ----------------------------------------------------------------------------


def test_query_with_the_same_version_extends_the_deadline():
    table = RouteTable()
    table.register(reg(N0, 0, counter=7), 0)

    changed, stored = table.query_version(N0, DataVersion(counter=7), 100_000)

    assert (changed, stored) == (False, DataVersion(counter=7))
    assert table.expire(DEFAULT_EXPIRY_MS + 1) == []


def test_partial_registration_requests_the_whole_table():
    """With forceRegister=false, a broker sends its table only if the reply is "changed"."""
    table = RouteTable()
    table.register(reg(N0, 0, counter=7, topics=topics("New")), 0)
    table.register(reg(N0, 0, counter=8, topics=topics("Newer")), 0)

    assert table.query_version(N0, DataVersion(counter=8), 0)[0]

    table.register(reg(N0, 0, counter=8, topics=topics("New", "Newer", "Old")), 0)
    table.register(reg(N0, 0, counter=9, topics=topics("Newest")), 0)
    assert not table.query_version(N0, DataVersion(counter=9), 0)[0]


def test_query_with_another_version_does_not_extend_the_deadline():
    table = RouteTable()
    table.register(reg(N0, 0, counter=7), 0)

    changed, stored = table.query_version(N0, DataVersion(counter=8), 100_000)

    assert (changed, stored) == (True, DataVersion(counter=7))
    assert [m.addr for m in table.expire(DEFAULT_EXPIRY_MS + 1)] == [N0]


def test_query_of_a_short_lived_member_always_extends_the_deadline():
    """A 5.x slave with enableSlaveActingMaster: 10 s, and a new version with each copied topic."""
    table = RouteTable()
    table.register(reg(N0, 1, counter=7, expiry_ms=10_000), 0)

    for now_ms in range(1000, 30_000, 1000):
        changed, _ = table.query_version(N0, DataVersion(counter=8), now_ms)
        assert changed
        assert table.expire(now_ms) == []


def test_query_of_an_unknown_broker_returns_changed():
    assert RouteTable().query_version(N0, DataVersion(), 0) == (True, None)


# --- lists --------------------------------------------------------------------------------------


def two_clusters():
    table = RouteTable()
    table.register(reg(N0, 0, name="a", cluster="c1", topics=topics("A", "Both")), 0)
    table.register(
        reg(N1, 0, name="b", cluster="c2", topics=topics("Both", flags=FLAG_UNIT_SUB)), 0
    )
    flags = FLAG_UNIT | FLAG_UNIT_SUB
    table.register(reg(N2, 0, name="d", cluster="c2", topics=topics("Unit", flags=flags)), 0)
    return table


def test_cluster_info_lists_groups_by_cluster():
    info = two_clusters().cluster_info()

    assert info.cluster_addr_table == {"c1": ["a"], "c2": ["b", "d"]}
    assert {n: g.broker_addrs for n, g in info.broker_addr_table.items()} == {
        "a": {0: N0},
        "b": {0: N1},
        "d": {0: N2},
    }


def test_returns_topic_lists():
    table = two_clusters()

    assert table.topics() == ["A", "Both", "Unit"]
    assert table.topics_of_cluster("c1") == ["A", "Both"]
    assert table.topics_of_cluster("c2") == ["Both", "Unit"]
    assert table.topics_of_cluster("nobody's") == []
    assert table.topics_with_flags(FLAG_UNIT) == ["Unit"]
    assert table.topics_with_flags(FLAG_UNIT_SUB) == ["Both", "Unit"]
    assert table.topics_with_flags(FLAG_UNIT_SUB, lacks=FLAG_UNIT) == ["Both"]
    assert table.system_topics() == (["a", "b", "c1", "c2", "d"], N0)
    assert RouteTable().system_topics() == ([], "")


def test_acting_master_flag_is_returned():
    table = RouteTable()
    table.register(reg(N0, 0, name="java5", enable_acting_master=True, topics=topics("T")), 0)
    table.register(reg(N1, 0, name="java4", topics=topics("T")), 0)

    flags = {g.broker_name: g.enable_acting_master for g in table.route("T").broker_datas}

    assert flags == {"java4": False, "java5": True}


# --- changes by operators -----------------------------------------------------------------------


def test_removed_write_permission_lasts_until_a_changed_registration():
    table = RouteTable()
    table.register(reg(topics=topics("T", "U")), 0)

    assert table.wipe_write_perm(GROUP) == 2
    table.register(reg(topics=topics("T", "U")), 0)
    assert perm_of(table) == 4

    table.register(reg(topics=topics("T", "U"), counter=2), 0)
    assert perm_of(table) == 6


def test_write_permission_can_be_restored():
    table = RouteTable()
    table.register(reg(topics=topics("T")), 0)
    table.wipe_write_perm(GROUP)

    assert table.add_write_perm(GROUP) == 1
    assert perm_of(table) == 6


def test_permission_change_of_an_unknown_broker_has_no_effect():
    table = RouteTable()
    table.register(reg(topics=topics("T")), 0)

    assert table.wipe_write_perm("Other") == 0
    assert perm_of(table) == 6


def test_deletes_a_topic_everywhere_or_in_one_cluster():
    table = two_clusters()

    assert table.delete_topic("Both", "c2")
    assert [q.broker_name for q in table.route("Both").queue_datas] == ["a"]
    assert not table.delete_topic("Both", "c2")
    assert table.delete_topic("Both")
    assert table.route("Both") is None
    assert not table.delete_topic("Both")


def test_added_topic_exists_on_known_brokers_only():
    table = two_clusters()
    queues = [QueueData(broker_name=n, read_queue_nums=1, perm=6) for n in ("a", "nobody")]

    assert table.register_topic("Hand", queues) == 1
    assert table.route("Hand").queue_datas == queues[:1]
    assert table.register_topic("Other", queues[1:]) == 0
    assert table.route("Other") is None


# --- bounds -------------------------------------------------------------------------------------


def test_full_table_refuses_only_new_brokers():
    table = RouteTable(max_members=1)
    table.register(reg(N0, 0), 0)

    with pytest.raises(
        PeerError, match=r"already has 1 brokers; raise maxBrokers .* 127.0.0.1:30921"
    ):
        table.register(reg(N1, 2), 0)

    assert table.register(reg(N0, 1), 0).accepted
    assert addrs(table) == {1: N0}


def test_full_table_omits_new_topics_of_a_registration():
    table = RouteTable(max_topics=2)

    outcome = table.register(reg(topics=topics("A", "B", "C", "D")), 0)

    assert outcome.topics_rejected == 2
    assert table.topics() == ["A", "B"]
    assert table.register(reg(N1, 0, name="Other", topics=topics("A")), 0).topics_rejected == 0


def test_full_table_refuses_added_topics():
    table = RouteTable(max_topics=1)
    table.register(reg(topics=topics("A")), 0)
    queues = [QueueData(broker_name=GROUP)]

    with pytest.raises(PeerError, match="already has 1 topics; raise maxTopics"):
        table.register_topic("B", queues)

    assert table.register_topic("A", queues) == 1

"""`ledgermq move` against a name server and brokers with set answers."""

from functools import partial

import pytest

from ledgermq.admin.move import draining
from ledgermq.admin.move.command import move
from ledgermq.client.admin.session import Session
from ledgermq.client.admin.topics import TopicTable
from ledgermq.remoting.bodies.group import (
    ConsumerOffsetTable,
    SubscriptionGroupConfig,
    SubscriptionGroupTable,
)
from ledgermq.remoting.bodies.registration import TopicConfig
from ledgermq.remoting.bodies.route import TopicList
from ledgermq.remoting.bodies.stats import (
    BrokerConsumeStats,
    ConsumeStats,
    MessageQueue,
    OffsetWrapper,
    TopicOffset,
    TopicStatsTable,
)
from ledgermq.remoting.codes import RequestCode as Code
from ledgermq.remoting.command import response
from tests.support.brokers import start_name_server
from tests.support.ports import reserve_port

from .conftest import run_command

TOPICS = TopicTable(
    topic_config_table={
        name: TopicConfig(topic_name=name)
        for name in ("Orders", "Prices", "TBW102", "%RETRY%stock", "RaftCluster")
    },
    topic_queue_mapping_detail_map={"Prices": {}},
)
GROUPS = SubscriptionGroupTable(
    subscription_group_table={
        name: SubscriptionGroupConfig(group_name=name) for name in ("stock", "TOOLS_CONSUMER")
    }
)
QUEUE = MessageQueue(topic="%RETRY%stock", broker_name="RaftNode00", queue_id=0)
STATS = BrokerConsumeStats(
    consume_stats_list=[
        {"stock": [ConsumeStats(offset_table={QUEUE: OffsetWrapper(broker_offset=3)})]}
    ]
)


def answers(topics=TOPICS, groups=GROUPS):
    """Answers of a broker to the questions of `ledgermq move`."""
    bodies = {
        Code.GET_BROKER_CONFIG: b"fileReservedTime=72\n",
        Code.GET_SYSTEM_TOPIC_LIST_FROM_BROKER: TopicList(topic_list=["TBW102"]).encode(),
        Code.GET_ALL_TOPIC_CONFIG: topics.encode(),
        Code.GET_ALL_SUBSCRIPTIONGROUP_CONFIG: groups.encode(),
        Code.GET_BROKER_CONSUME_STATS: STATS.encode(),
        Code.GET_ALL_DELAY_OFFSET: b"{}",
        Code.GET_ALL_CONSUMER_OFFSET: b"{}",
        Code.QUERY_TOPIC_CONSUME_BY_WHO: b"{}",
        Code.GET_TOPIC_STATS_INFO: b"{}",
        Code.GET_CONSUME_STATS: b"{}",
        Code.UPDATE_AND_CREATE_TOPIC: b"",
        Code.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP: b"",
    }
    found = {code: partial(reply, body) for code, body in bodies.items()}
    found |= dict.fromkeys((Code.GET_MIN_OFFSET, Code.GET_MAX_OFFSET), partial(offset, 0))
    return found | {Code.GET_CONSUMER_CONNECTION_LIST: lambda _: response(206, "not online")}


def offset(number, _command):
    return response(0, ext={"offset": str(number)})


def reply(body, _command):
    return response(0, body=body)


@pytest.fixture
def java(broker):
    """The leader of RaftNode00, which answers as a Java broker."""
    broker.answers |= answers()
    return broker


@pytest.fixture
async def ours(java, name_server, make_broker):
    """The leader of a new group of ledgermq at the same name server."""
    broker = await make_broker()
    broker.figures["brokerVersionDesc"] = "ledgermq-0.1.0"
    broker.answers |= answers(TopicTable(), SubscriptionGroupTable())
    await broker.register(name_server, name="RaftNode01")
    return broker


@pytest.fixture(autouse=True)
def no_waits(monkeypatch):
    monkeypatch.setattr(draining, "OLD_ROUTES_MS", 0)
    monkeypatch.setattr(draining, "ROUND_S", 0)


def created(broker):
    """The topics that a broker was told to create or change, with their permissions."""
    sent = [c for c in broker.asked if c.code == Code.UPDATE_AND_CREATE_TOPIC]
    return [(c.ext["topic"], int(c.ext["perm"])) for c in sent]


async def test_look_shows_what_the_cluster_uses(name_server, java):
    result = await run_command(move, "look", "-n", name_server)
    assert result.code == 1, result.err
    lines = [line.strip() for line in result.lines]
    assert lines[0] == f"RaftNode00 of RaftCluster: {java.address}, V4_9_8"
    assert lines[2:4] == ["Not possible", "topics Prices"]
    assert "topics: 1, consumer groups: 1" in lines
    assert "groups without a consumer, with unread messages: stock (3)" in lines
    assert f'ledgermq move drain -n "{name_server};NEW:9876" -b RaftNode00 --watch' in lines

    as_json = (await run_command(move, "look", "-n", name_server, "--json")).json
    assert as_json["findings"][0]["verdict"] == "not possible"
    assert [need["broker"] for need in as_json["needs"]] == ["RaftNode00"]


async def test_look_needs_a_java_broker(name_server, java):
    java.figures["brokerVersionDesc"] = "ledgermq-0.1.0"
    result = await run_command(move, "look", "-n", name_server)
    assert (result.code, result.out) == (1, "")
    assert f"has no Java broker: {name_server} lists " in result.err


async def test_brokers_count_whichever_name_server_responds_first(name_server, java, tmp_path):
    empty = await start_name_server(tmp_path / "new")
    result = await run_command(
        move, "look", "-n", f"127.0.0.1:{empty.port};{name_server}", "--json"
    )
    await empty.stop()
    assert [need["broker"] for need in result.json["needs"]] == ["RaftNode00"]


async def test_look_needs_all_name_servers(name_server, java):
    gone = f"127.0.0.1:{reserve_port()}"
    result = await run_command(move, "look", "-n", f"{name_server};{gone}")
    assert (result.code, result.out) == (1, "")
    assert f"the name server {gone}: " in result.err


async def test_copy_lets_consumers_find_new_queues_first(name_server, java, ours):
    result = await run_command(move, "copy", "-n", name_server, "--pause", "0")
    assert result.code == 0, result.err
    assert created(ours) == [("Orders", 4), ("Orders", 6)]
    assert created(java) == []
    [group] = [c for c in ours.asked if c.code == Code.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP]
    assert SubscriptionGroupConfig.decode(group.body).group_name == "stock"
    assert "the topic Prices was left out: ledgermq has no static topics" in result.err


async def test_copy_starts_stopped_groups_at_the_first_new_message(name_server, java, ours):
    def offsets(table):
        return partial(reply, ConsumerOffsetTable(offset_table=table).encode())

    ends = {
        MessageQueue(topic="Orders", broker_name="b", queue_id=n): TopicOffset(max_offset=end)
        for n, end in enumerate((0, 0, 7))
    }
    java.answers[Code.GET_ALL_CONSUMER_OFFSET] = offsets(
        {"Orders@stock": {0: 9}, "Orders@deleted": {0: 9}, "Prices@stock": {0: 9}}
    )
    ours.answers |= {
        Code.GET_ALL_CONSUMER_OFFSET: offsets({"Orders@stock": {1: 0}}),
        Code.GET_TOPIC_STATS_INFO: partial(reply, TopicStatsTable(offset_table=ends).encode()),
        Code.UPDATE_CONSUMER_OFFSET: partial(reply, b""),
    }
    result = await run_command(move, "copy", "-n", name_server, "--pause", "0")
    assert result.code == 0, result.err
    [put] = [c for c in ours.asked if c.code == Code.UPDATE_CONSUMER_OFFSET]
    wanted = {"consumerGroup": "stock", "topic": "Orders", "queueId": "0", "commitOffset": "0"}
    assert wanted.items() <= put.ext.items()
    opening = [c for c in ours.asked if c.code == Code.UPDATE_AND_CREATE_TOPIC][-1]
    assert ours.asked.index(put) < ours.asked.index(opening)


async def test_a_refused_topic_stops_no_other(name_server, java, ours):
    names = ("Bad", "Good")
    topics = {name: TopicConfig(topic_name=name) for name in names}
    java.answers |= answers(TopicTable(topic_config_table=topics))
    ours.answers[Code.UPDATE_AND_CREATE_TOPIC] = lambda c: response(
        29 if c.ext["topic"] == "Bad" else 0, "a bad name"
    )
    result = await run_command(move, "copy", "-n", name_server, "--pause", "0")
    assert result.code == 1
    assert "topic Bad was rejected: " in result.err
    assert created(ours) == [("Bad", 4), ("Good", 4), ("Good", 6)]


async def test_one_topic_can_move_first(name_server, java, ours):
    topics = {name: TopicConfig(topic_name=name) for name in ("A", "B", "C")}
    java.answers |= answers(TopicTable(topic_config_table=topics))
    where = ("-n", name_server, "--pause", "0")
    result = await run_command(move, "copy", *where, "-t", "A", "-t", "Typo")
    assert (result.code, created(ours)) == (1, [])
    assert "the old brokers have no topic Typo; nothing was copied" in result.err
    result = await run_command(move, "copy", *where, "-t", "A", "-t", "C")
    assert (result.code, created(ours)) == (0, [("A", 4), ("C", 4), ("A", 6), ("C", 6)])


async def test_copy_leaves_ordered_topics_to_switch(name_server, java, ours):
    steps = TopicConfig(topic_name="Steps", order=True)
    java.answers |= answers(TopicTable(topic_config_table={"Steps": steps}))
    result = await run_command(move, "copy", "-n", name_server, "--pause", "0")
    assert created(ours) == [("Steps", 4)]
    assert "read-only, so that keys stay in order: Steps" in result.err

    there = TopicConfig(topic_name="Steps", order=True, perm=4)
    ours.answers |= answers(TopicTable(topic_config_table={"Steps": there}))
    unread = iter([STATS.encode(), b"{}"])
    java.answers[Code.GET_BROKER_CONSUME_STATS] = lambda _: response(0, body=next(unread, b"{}"))
    result = await run_command(move, "switch", "-n", name_server, "-t", "Steps")
    assert result.code == 0, result.err
    assert (created(java), created(ours)[1:]) == ([("Steps", 4)], [("Steps", 6)])
    assert result.lines[-1] == "Producers may send to Steps at RaftNode01."


async def test_copy_needs_brokers_of_both_sides(name_server, java):
    result = await run_command(move, "copy", "-n", name_server)
    assert (result.code, result.out) == (1, "")
    assert "has no broker of ledgermq" in result.err


async def test_drain_counts_transactions_before_javas_first_check(name_server, java):
    """Until then Java has half messages, but not their topic."""
    java.answers[Code.GET_TOPIC_STATS_INFO] = lambda _: response(17, "no such topic")
    java.answers[Code.GET_MAX_OFFSET] = partial(offset, 2)
    result = await run_command(move, "drain", "-n", name_server, "-b", "RaftNode00", "--anyway")
    assert "2 transactions are open" in result.lines


async def test_drain_ends_when_the_broker_may_stop(name_server, name_server_app, java, ours):
    where = ("-n", name_server, "-b", "RaftNode00")
    result = await run_command(move, "drain", *where)
    assert result.code == 1
    assert "no other broker accepts messages of Orders, Prices; nothing was changed" in result.err

    ours.answers |= answers()
    unread = iter([STATS.encode(), STATS.encode()])
    java.answers[Code.GET_BROKER_CONSUME_STATS] = lambda _: response(0, body=next(unread, b"{}"))
    result = await run_command(move, "drain", *where, "--watch")
    assert result.lines[0] == "3 messages are not read by stock"
    assert result.lines[1] == "Nothing is left at RaftNode00."
    assert result.lines[2].startswith("RaftNode00 may stop now.")

    result = await run_command(move, "drain", *where, "--undo")
    assert result.out == "Producers may use RaftNode00 again.\n"


def configure(broker, *keys):
    lines = "".join(f"{key}=true\n" for key in keys)
    broker.answers[Code.GET_BROKER_CONFIG] = partial(reply, lines.encode())


@pytest.mark.parametrize(
    "key",
    [
        "popConsumerKVServiceEnable",
        "popConsumerKVServiceInit",
        "timerRocksDBEnable",
        "transRocksDBEnable",
        "enableLmq",
    ],
)
async def test_drain_refuses_what_it_cannot_count(name_server, java, ours, key):
    configure(java, key)
    java.answers[Code.GET_BROKER_CONSUME_STATS] = partial(reply, b"{}")
    where = ("-n", name_server, "-b", "RaftNode00", "--anyway")
    result = await run_command(move, "drain", *where, "--watch")
    assert (result.code, result.out) == (1, "")
    assert "cannot count at RaftNode00" in result.err
    assert f"{key}=false" in result.err
    assert f"updateBrokerConfig -b {java.address}" in result.err

    result = await run_command(move, "drain", *where)
    assert result.lines[0].startswith("cannot count")
    assert "Nothing is left" not in result.out

    result = await run_command(move, "copy", "-n", name_server, "--pause", "0")
    assert result.code == 0
    assert f"{key}=false" in result.err


async def test_drain_ignores_javas_keys_in_the_file_of_a_ledgermq_broker(name_server, ours):
    configure(ours, "timerRocksDBEnable")
    ours.answers[Code.GET_BROKER_CONSUME_STATS] = partial(reply, b"{}")
    result = await run_command(move, "drain", "-n", name_server, "-b", "RaftNode01", "--watch")
    assert "may stop now" in result.out


@pytest.mark.parametrize(
    ("key", "kind", "is_refused"),
    [
        ("popConsumerKVServiceEnable", "NORMAL", True),
        ("enableLmq", "LITE", True),
        ("enableLmq", "NORMAL", False),
    ],
)
async def test_switch_refuses_what_it_cannot_count(name_server, java, ours, key, kind, is_refused):
    topic = TopicConfig(topic_name="T", attributes={"message.type": kind})
    for broker in (java, ours):
        broker.answers |= answers(TopicTable(topic_config_table={"T": topic}))
    configure(java, key)
    result = await run_command(move, "switch", "-n", name_server, "-t", "T")
    assert (result.code, key in result.err) == (int(is_refused), is_refused)
    assert created(java) == ([] if is_refused else [("T", 4)])


async def test_drain_counts_queues_that_are_only_read(name_server, java):
    """Java's 317 omits the queues from writeQueueNums on."""
    orders = TopicConfig(topic_name="Orders", read_queue_nums=2, write_queue_nums=1)
    java.answers |= answers(TopicTable(topic_config_table={"Orders": orders}))
    rows = {
        MessageQueue(topic=topic, queue_id=queue_id): OffsetWrapper(broker_offset=end)
        for topic, queue_id, end in (("Orders", 0, 10), ("Orders", 1, 20), ("Unsubscribed", 0, 99))
    }
    java.answers[Code.GET_CONSUME_STATS] = partial(reply, ConsumeStats(offset_table=rows).encode())
    result = await run_command(move, "drain", "-n", name_server, "-b", "RaftNode00", "--anyway")
    assert result.lines[0] == "33 messages are not read by stock"


async def test_drain_counts_all_timer_messages_or_fails(name_server, java):
    configure(java, "timerWheelEnable")
    java.figures["timerOffsetBehind"] = "4"
    java._registry.add(61, java._answer)
    java.answers[61] = partial(reply, b'{"timingCount":{"A":{"count":2},"B":{"count":-2}}}')
    where = ("-n", name_server, "-b", "RaftNode00", "--anyway")
    assert "6 timer messages are not due" in (await run_command(move, "drain", *where)).lines
    java.answers[61] = lambda _: response(2, "system busy")
    result = await run_command(move, "drain", *where)
    assert (result.code, result.out) == (1, "")
    assert "system busy" in result.err


async def test_copy_fails_if_a_group_may_have_orderly_consumers(name_server, java, ours):
    java.answers[Code.GET_CONSUMER_CONNECTION_LIST] = lambda _: response(2, "system busy")
    result = await run_command(move, "copy", "-n", name_server, "--pause", "0")
    assert (result.code, created(ours)) == (1, [])


@pytest.mark.parametrize(
    "words", ["look", "copy --pause 0", "switch -t Orders", "drain -b RaftNode00"]
)
async def test_the_timeout_can_be_set(name_server, ours, monkeypatch, words):
    timeouts = []

    def session(addresses, timeout_ms, keys):
        timeouts.append(timeout_ms)
        return Session(addresses, timeout_ms, keys)

    monkeypatch.setattr("ledgermq.admin.command.Session", session)
    for more in ((), ("--timeout", "90")):
        await run_command(move, *words.split(), "-n", name_server, *more)
    assert timeouts == [30_000, 90_000]

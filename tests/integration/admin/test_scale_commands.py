"""spreadTopic and retireGroup with two real broker groups."""

import asyncio
import shutil
import time
from datetime import datetime
from functools import partial

import pytest

from ledgermq import Admin, Consumer, Producer, Reject, SimpleConsumer
from ledgermq.admin.move import draining, moving, options
from ledgermq.broker.layout import discovery
from ledgermq.client.errors import AdminError, BrokerRefused, ClientError, NoLeader
from ledgermq.client.outgoing import Outgoing
from ledgermq.client.producer.send_request import send_request as encoded_send
from ledgermq.client.routing.route_table import TopicRoute
from ledgermq.remoting import frame
from ledgermq.remoting.bodies.registration import TopicConfig
from tests.support import until

from .conftest import CLUSTER, GROUP, SECOND, mqadmin

KEYS = 8


@pytest.fixture(autouse=True)
def short_waits(monkeypatch):
    monkeypatch.setattr(draining, "OLD_ROUTES_MS", 0)
    monkeypatch.setattr(draining, "ROUND_S", 0.05)


@pytest.fixture
def shown(monkeypatch):
    """The progress and the warnings of a command, while it runs."""
    found = []
    monkeypatch.setattr("ledgermq.admin.command.print_line", lambda *lines: found.extend(lines))
    monkeypatch.setattr("ledgermq.admin.output.warn", found.append)
    return found


class Shop:
    """An operator and a producer, with the topic T in the first of two groups."""

    def __init__(self, groups, name_server, table, admin, producer):
        self.groups, self.name_server, self.admin = groups, name_server, admin
        self.producer, self.table = producer, table

    async def run(self, line, code=0, env=None):
        result = await mqadmin(*line.split(), "-n", self.name_server, env=env)
        assert code in (None, result.code), result.out + result.err
        return result

    async def create(self, name, more="-r 2 -w 2"):
        await self.run(f"updateTopic -b {GROUP} -t {name} {more}")
        await until(lambda: self.table.route(name), what="the route")

    async def queues(self, name="T"):
        """Return the write queues by group."""
        found = await self.admin.settings(name)
        return {group: one.queues * one.writable for group, one in found.items()}

    async def send(self, *numbers):
        for number in numbers:
            sends = (self.producer.send("T", str(number), key=f"k{k}") for k in range(KEYS))
            await asyncio.gather(*sends)

    async def join(self, group, topic="T"):
        """Give a consumer group offsets, without a consumer."""
        await self.admin.reset(group, topic, "earliest")

    async def consume(self, group, count):
        """Return the numbers of each key as an ordered consumer gets them."""
        seen = {f"k{k}": [] for k in range(KEYS)}

        async def handle(message):
            # Without a cut, the new queues would finish first.
            await asyncio.sleep(0.01 if message.broker_name == GROUP else 0)
            seen[message.key].append(int(message.body))

        async with Consumer(group, "T", self.name_server, start="earliest", ordered=True) as one:
            running = asyncio.create_task(one.run(handle))
            await until(lambda: sum(map(len, seen.values())) >= count * KEYS, what="all messages")
        await running
        return list(seen.values())

    async def metadata(self, name):
        return (await self.groups[name].leader()).metadata


@pytest.fixture
async def shop(groups, name_server, name_server_app):
    async with Admin(name_server) as admin, Producer("shop", name_server) as producer:
        found = Shop(groups, name_server, name_server_app.server.table, admin, producer)
        await found.create("T")
        yield found


@pytest.mark.thorough
async def test_keys_stay_in_order_through_spread_and_retire(shop):
    await shop.join("stock")
    await shop.send(0, 1, 2)
    result = await shop.run(f"spreadTopic -t T -c {CLUSTER}")
    assert result.lines[0] == f"T accepts messages at {GROUP} (2 queues), {SECOND} (2 queues)."
    await shop.send(3, 4, 5)
    retiring = asyncio.create_task(shop.run(f"retireGroup -b {GROUP}"))
    metadata = await shop.metadata(GROUP)
    await until(lambda: not metadata.topics["T"].write_queue_nums, what="the move")
    await shop.send(6, 7)
    assert not retiring.done()
    assert await shop.consume("stock", 8) == [list(range(8))] * KEYS
    assert (await retiring).lines[-1].startswith(f"The nodes of {GROUP} may stop now.")


@pytest.mark.thorough
async def test_a_new_ordered_group_does_not_wait_for_a_retired_one(shop):
    await shop.send(0)
    await shop.run(f"retireGroup -b {GROUP} --abandonTopic T")
    await shop.send(1, 2)
    await shop.groups[GROUP].stop()
    assert await shop.consume("late", 2) == [[1, 2]] * KEYS


@pytest.mark.thorough
async def test_messages_without_a_consumer_group_are_waited_for(shop, shown):
    await shop.create("celery-bus")
    await shop.producer.send("celery-bus", "an event")
    await shop.send(0)
    retiring = asyncio.create_task(shop.run(f"retireGroup -b {GROUP} --yes"))
    await until(lambda: f"{KEYS} messages of T have no consumer group" in shown, what="progress")
    assert shown[0].endswith("To give them up: --abandonTopic T")
    assert await shop.consume("late", 1) == [[0]] * KEYS
    await retiring


@pytest.mark.thorough
async def test_backlogs_that_the_broker_does_not_list_are_waited_for(shop, shown):
    await shop.create("Tasks", "-a +keep.unread.for=unborn")
    await shop.create("Other")
    await shop.producer.send("Tasks", "task")
    for group in ("busy", "deleted"):
        await shop.admin.create_group(group)
        await shop.join(group)
    await shop.send(0)
    leader = await shop.groups[GROUP].leader()
    await leader.node.delete_group("deleted", False)
    expected = {f"{KEYS} messages are not read by {group}, in T" for group in ("busy", "deleted")}
    expected.add("1 messages are not read by unborn, in Tasks")
    async with Consumer("busy", "Other", shop.name_server):
        retiring = asyncio.create_task(shop.run(f"retireGroup -b {GROUP}"))
        await until(lambda: expected <= {*shown}, what="the backlogs")
    for group, topic in (("busy", "T"), ("deleted", "T"), ("unborn", "Tasks")):
        assert not retiring.done()
        await shop.admin.reset(group, topic, "latest")
    await retiring


@pytest.mark.thorough
async def test_a_retired_group_gets_no_messages_until_its_mark_is_deleted(shop, name_server_app):
    def writable():
        route = name_server_app.server.table.route("New")
        return route and {q.broker_name: bool(q.perm & 2) for q in route.queue_datas}

    await shop.run(f"retireGroup -b {GROUP}")
    await shop.run(f"updateTopic -c {CLUSTER} -t New")
    await until(lambda: len(writable() or ()) == 2, what="both registrations")
    assert writable() == {GROUP: False, SECOND: True}
    assert f"{GROUP} is retired" in (await shop.run(f"spreadTopic -t T -b {GROUP}", 1)).err
    await shop.run(f"deleteTopic -c {CLUSTER} -t %RETIRED%{GROUP}")
    await until(lambda: writable()[GROUP], what="the write permission")
    await shop.run(f"spreadTopic -t T -b {GROUP}")
    assert await shop.queues() == {GROUP: 2, SECOND: 0}


@pytest.mark.thorough
async def test_only_a_retention_time_that_has_effect_is_copied(shop):
    await shop.create("Timed", "-a +reserve.time=2")
    node = (await shop.groups[GROUP].leader()).node
    await node.put_topic(TopicConfig(topic_name="Imported", attributes={"reserve.time": "1"}))
    await shop.run(f"retireGroup -b {GROUP}")
    expiry = (await shop.metadata(SECOND)).expiry
    assert (expiry.hours("Timed"), expiry.hours("Imported")) == (2, 0)


@pytest.mark.thorough
async def test_no_topic_moves_to_a_full_disk(shop, monkeypatch):
    measure = shutil.disk_usage

    def usage(folder):
        found = measure(folder)
        return found._replace(used=found.total, free=0) if SECOND in str(folder) else found

    monkeypatch.setattr(shutil, "disk_usage", usage)
    with pytest.raises(ClientError, match="disk is"):  # noqa: PT012
        await shop.run(f"updateTopic -b {SECOND} -t Probe")
        while True:
            await asyncio.sleep(0.1)
            await shop.producer.send("Probe", "fill", timeout=1)
    for line in (f"spreadTopic -t T -c {CLUSTER}", f"retireGroup -b {GROUP}"):
        assert f"the disk of {SECOND} is full" in (await shop.run(line, 1)).err
    assert await shop.queues() == {GROUP: 2}


@pytest.mark.thorough
async def test_a_simple_consumer_leaves_a_group_that_has_stopped(shop):
    await shop.run(f"spreadTopic -t T -b {SECOND}")
    async with SimpleConsumer("mail", "T", shop.name_server, timeout=3600) as consumer:
        assert await consumer.receive(timeout=0) == []
        await shop.groups[GROUP].crash()
        for number in range(3):
            await shop.producer.send("T", str(number), key="k")
            [message] = await consumer.receive()
            assert message.body == str(number).encode()


@pytest.mark.thorough
async def test_a_lost_group_can_be_given_up(shop):
    await shop.send(0)
    await shop.run(f"spreadTopic -t T -b {SECOND}")
    await shop.send(1)
    assert "is running" in (await shop.run(f"retireGroup -b {GROUP} --lost", 1)).err
    await shop.groups[GROUP].stop()
    assert "check its spelling" in (await shop.run("retireGroup -b Typo --lost")).err
    assert not (await shop.run(f"retireGroup -b {GROUP} --lost")).err
    assert await shop.consume("stock", 1) == [[1]] * KEYS


@pytest.mark.thorough
async def test_other_numbers_of_queues_and_repetition(shop):
    await shop.send(0, 1)
    for queues, numbers in ((5, (2, 3)), (1, (4, 5))):
        for _ in range(2):
            await shop.run(f"spreadTopic -t T -w {queues}")
        assert await shop.queues() == {GROUP: queues}
        await shop.send(*numbers)
    assert (await shop.metadata(GROUP)).topics["T"].layout.number == 2
    assert await shop.consume("stock", 6) == [list(range(6))] * KEYS


@pytest.mark.thorough
async def test_a_new_group_gets_settings_users_and_start_offsets(shop):
    first = (await shop.groups[GROUP].leader()).config.address
    await shop.run(f"updateSubGroup -b {first} -g stock -r 3")
    await shop.run(f"setConsumeMode -b {first} -t T -g stock -m POP -q 2")
    await shop.run(f"createUser -b {first} -u anna -p secret -t Super")
    assert "only to a Super user" in (await shop.run(f"spreadTopic -t T -b {SECOND}", 1)).err
    keys = {"LEDGERMQ_ACCESS_KEY": "anna", "LEDGERMQ_SECRET_KEY": "secret"}
    await shop.run(f"spreadTopic -t T -b {SECOND}", env=keys)
    await shop.send(0)
    second = await shop.metadata(SECOND)
    assert second.groups["stock"].retry_max_times == 3
    assert second.offsets_of("stock")["T"] == {0: 0, 1: 0, 65537: 3}
    address = (await shop.groups[SECOND].leader()).config.address
    assert "anna" in (await shop.run(f"listUser -b {address}")).out


@pytest.mark.thorough
async def test_an_ordered_topic_gets_a_notice_and_a_new_order_configuration(shop):
    await shop.create("O", "-r 2 -w 2 -o true")
    assert "Java" not in (await shop.run(f"spreadTopic -t T -c {CLUSTER}")).err
    result = await shop.run(f"spreadTopic -t O -c {CLUSTER}")
    assert "sends to O are refused for up to 35 s" in result.err
    assert (await shop.metadata(SECOND)).topics["O"].layout.is_strict
    listed = "updateOrderConf -t O -m get"
    assert f"[{GROUP}:2;{SECOND}:2]" in (await shop.run(listed)).out
    # As if the command had been interrupted before its last step.
    await shop.run(f"updateOrderConf -t O -m put -v {GROUP}:2")
    await shop.run(f"spreadTopic -t O -c {CLUSTER}")
    assert (await shop.metadata(SECOND)).topics["O"].layout.number == 2
    await shop.run(f"retireGroup -b {GROUP}")
    assert f"[{SECOND}:2]" in (await shop.run(listed)).out


@pytest.mark.thorough
async def test_an_interrupted_spread_changes_no_key_and_can_be_repeated(shop, monkeypatch):
    async def interrupted(*_, **__):
        raise AdminError("interrupted", "")

    await shop.send(0)
    with monkeypatch.context() as patch:
        patch.setattr(moving, "change_layout", interrupted)
        await shop.run(f"spreadTopic -t T -c {CLUSTER}", 1)
    assert (await shop.metadata(SECOND)).topics["T"].write_queue_nums == 0
    await shop.send(1)
    await shop.run(f"spreadTopic -t T -c {CLUSTER}")
    await shop.send(2)
    assert await shop.consume("stock", 3) == [[0, 1, 2]] * KEYS


@pytest.mark.thorough
async def test_an_abandoned_consumer_group_is_named_and_blocks_no_other(shop):
    first = (await shop.groups[GROUP].leader()).config.address
    await shop.run(f"updateSubGroup -b {first} -g old -o true")
    await shop.join("old")
    await shop.send(0)
    result = await shop.run(f"spreadTopic -t T -b {SECOND} --json")
    assert result.json["waiting"] == ["old"]
    assert "the consumer group old has no consumer" in result.err
    await shop.send(1)
    assert await shop.consume("stock", 2) == [[0, 1]] * KEYS
    result = await shop.run(f"retireGroup -b {GROUP} --abandon old --json")
    assert result.json["mayStop"]


@pytest.mark.thorough
async def test_retire_waits_for_tasks_pops_and_delays_and_takes_new_topics(shop, shown):
    await shop.create("Tasks", "-r 3 -w 3 -a +message.type=PRIORITY,+keep.unread.for=tasks")
    await shop.admin.create_group("tasks")
    await shop.producer.send("Tasks", "now", priority=2)
    await shop.producer.send("Tasks", "later", delay=3, priority=1)
    retiring = asyncio.create_task(shop.run(f"retireGroup -b {GROUP}"))
    await until(lambda: any("are not read by tasks" in line for line in shown), what="progress")
    await until(lambda: any("tasks has no consumer" in line for line in shown), what="its name")
    await shop.groups[GROUP].create_topic("New", 2)
    await until(lambda: f"New has moved to {SECOND} (2 queues)." in shown, what="the new topic")
    async with SimpleConsumer("tasks", "Tasks", shop.name_server, start="earliest") as consumer:
        messages = []
        while len(messages) < 2:
            messages += await consumer.receive(timeout=1)
        await until(lambda: any("popped" in line for line in shown), what="pops in the progress")
        assert not retiring.done()
        for message in messages:
            await consumer.ack(message)
    await retiring
    tasks = (await shop.metadata(SECOND)).topics["Tasks"]
    assert (tasks.write_queue_nums, tasks.perm, tasks.has_priorities) == (3, 6, True)
    assert (await shop.metadata(GROUP)).topics["Tasks"].perm == 4


@pytest.mark.thorough
async def test_dead_letters_are_carried_once(shop):
    def reject(_message):
        raise Reject("no order")

    sent = await shop.producer.send("T", "nonsense", key="k")
    async with Consumer("stock", "T", shop.name_server, start="earliest") as consumer:
        running = asyncio.create_task(consumer.run(reject))
        while not await shop.admin.dead_letters("stock"):  # noqa: ASYNC110
            await asyncio.sleep(0.05)
    await running
    [before] = await shop.admin.dead_letters("stock")
    assert "copied to" not in (await shop.run(f"retireGroup -b {GROUP} --deadLetters leave")).out
    assert (
        f"1 dead letters are copied to {SECOND}" in (await shop.run(f"retireGroup -b {GROUP}")).out
    )
    assert "copied to" not in (await shop.run(f"retireGroup -b {GROUP}")).out
    await shop.groups[GROUP].stop()
    [after] = await shop.admin.dead_letters("stock")
    assert (after.topic, after.attempts, after.error) == ("T", before.attempts, before.error)
    assert (after.message.msg_id, after.message.body) == (sent.msg_id, b"nonsense")


@pytest.mark.thorough
async def test_the_operator_is_asked_at_a_terminal(shop, monkeypatch):
    monkeypatch.setattr(options, "can_ask", lambda is_confirmed: not is_confirmed)
    for line in (f"spreadTopic -t T -c {CLUSTER} --ordered", f"retireGroup -b {GROUP} --ordered"):
        result = await shop.run(line, 1)
        assert result.err.index("refused for up to 35 s") < result.err.index("[y/N]")
    assert "T" not in (await shop.metadata(SECOND)).topics
    await shop.run(f"spreadTopic -t T -c {CLUSTER} --yes")


@pytest.mark.thorough
async def test_broadcasting_consumers_find_new_queues_first(shop, monkeypatch):
    async def is_broadcasting(_session, group):
        return group == "cache"

    monkeypatch.setattr(moving, "is_broadcasting", is_broadcasting)
    monkeypatch.setattr(moving, "FIND_QUEUES_S", 0)
    await shop.join("cache")
    assert "broadcasting consumers of cache" in (await shop.run("spreadTopic -t T -w 4")).err
    assert "broadcasting" not in (await shop.run("spreadTopic -t T -w 3")).err


@pytest.mark.thorough
async def test_what_is_refused(shop):
    for line, code, text in (
        ("spreadTopic -t T", 2, "give either -c"),
        (f"spreadTopic -t T -b {GROUP} -c {CLUSTER}", 2, "give either -c"),
        ("spreadTopic -t T -b Typo", 1, f"Its brokers: {GROUP}, {SECOND}"),
        ("spreadTopic -t T -c Typo", 1, "the cluster Typo has no"),
        (f"spreadTopic -t TBW102 -c {CLUSTER}", 1, "no broker group has the topic TBW102"),
        ("retireGroup -b Typo", 1, "has no broker Typo"),
    ):
        assert text in (await shop.run(line, code)).err
    await shop.run(f"retireGroup -b {SECOND}")
    assert f"{SECOND} is left out" in (await shop.run(f"spreadTopic -t T -c {CLUSTER}")).err
    assert "is the last ledgermq broker group" in (await shop.run(f"retireGroup -b {GROUP}", 1)).err
    assert await shop.queues() == {GROUP: 2}


async def test_a_retiring_group_rejects_sends_to_its_queues(shop):
    """A sender that never looks at the route neither keeps the command waiting nor loses data."""
    queue = (await shop.producer.queues("T"))[0]
    await shop.join("stock")
    await shop.producer.send("T", "backlog", queue=queue)
    retiring = asyncio.create_task(shop.run(f"retireGroup -b {GROUP}"))
    metadata = await shop.metadata(GROUP)
    await until(lambda: f"%RETIRED%{GROUP}" in metadata.topics, what="the mark")
    with pytest.raises(BrokerRefused, match=f"{GROUP} is retired"):
        await shop.producer.send("T", "late", queue=queue)
    await shop.admin.reset("stock", "T", "latest")
    await retiring
    await shop.groups[GROUP].create_topic("New", 2)  # with write queues, sends are batched
    send = encoded_send("PG", Outgoing("New", b"x", 0, 0, "", ""), queue)
    leader = await shop.groups[GROUP].leader()
    assert (await shop.groups[GROUP].ask(leader, frame.decode(send.data[4:]))).code == 16


@pytest.mark.thorough
async def test_a_retired_group_takes_no_part_in_later_cuts(shop):
    await shop.send(0)
    await shop.run(f"retireGroup -b {GROUP} --abandonTopic T")
    await shop.run("spreadTopic -t T -w 4")
    await shop.send(1, 2)
    await shop.groups[GROUP].stop()
    assert await shop.consume("late", 2) == [[1, 2]] * KEYS


@pytest.mark.thorough
async def test_a_recalled_message_does_not_delay_a_retirement(shop, shown, monkeypatch):
    monkeypatch.setattr("ledgermq.broker.delivery.delayed._DROP_RECALLED_MS", 0)
    sent = await shop.producer.send("T", "reminder", delay=86_400)
    retiring = asyncio.create_task(shop.run(f"retireGroup -b {GROUP}"))
    line = await until(lambda: next((x for x in shown if "delayed" in x), None), what="progress")
    text, _, due = line.rpartition(" ")
    assert text == "it still holds 1 delayed messages, the last due at"
    assert 86_000 < datetime.fromisoformat(due).timestamp() - time.time() <= 86_400
    await shop.producer.recall(sent)
    await until(retiring.done, what="the end of the command")
    await retiring


@pytest.mark.thorough
async def test_a_producer_with_an_old_route_leaves_a_retired_group(shop):
    await shop.producer.send("T", "caches the route")
    await shop.run(f"retireGroup -b {GROUP} --abandonTopic T")
    assert (await shop.producer.send("T", "without a key")).queue.broker_name == SECOND


@pytest.mark.thorough
@pytest.mark.parametrize("tool", ["mqadmin", "Admin", "another"])
async def test_keys_of_a_new_topic_stay_in_a_group_that_is_down(shop, tool):
    if tool == "mqadmin":
        await shop.run(f"updateTopic -c {CLUSTER} -t Wide -r 2 -w 2")
    elif tool == "Admin":
        await shop.admin.create_topic("Wide", queues=2)
    else:
        for group in shop.groups.values():
            await group.create_topic("Wide", 2)
        topics = (await shop.metadata(GROUP)).topics
        await until(lambda: topics["Wide"].layout, what="the layout")
    await shop.groups[SECOND].stop()
    await until(lambda: len(shop.table.route("Wide").queue_datas) == 1, what="a partial route")
    route = TopicRoute.from_data("Wide", shop.table.route("Wide"))
    key_of = {route.queue_of(f"k{n}").broker_name: f"k{n}" for n in range(20)}
    with pytest.raises(NoLeader):
        await shop.producer.send("Wide", "overtakes", key=key_of[SECOND], timeout=1.5)
    assert (await shop.producer.send("Wide", "x", key=key_of[GROUP])).queue.broker_name == GROUP
    with pytest.raises(AdminError, match=f"{SECOND} is down, and would return with the topic"):
        await shop.admin.delete_topic("Wide")
    layout = (await shop.metadata(GROUP)).topics["Wide"].layout
    assert (layout.queues, layout.cuts) == ({GROUP: 2, SECOND: 2}, [])


@pytest.mark.thorough
@pytest.mark.parametrize(("before", "queues"), [(f"-c {CLUSTER}", 2), (f"-b {GROUP}", 8)])
async def test_keys_do_not_follow_the_route_of_a_deleted_topic(shop, before, queues):
    await shop.run(f"updateTopic {before} -t Again -r 2 -w 2")
    await until(lambda: shop.table.route("Again"))
    await shop.producer.send("Again", "old", key="k")
    await shop.admin.delete_topic("Again")
    await shop.run(f"updateTopic -b {GROUP} -t Again -r {queues} -w {queues}")
    route = TopicRoute.from_data("Again", await until(lambda: shop.table.route("Again")))
    for key in map(str, range(12)):
        assert (await shop.producer.send("Again", "new", key=key)).queue == route.queue_of(key)


@pytest.mark.parametrize(("delay_s", "routed"), [(0.3, {GROUP, SECOND}), (60, {GROUP})])
async def test_a_new_topic_is_awaited_at_each_group_that_registers(
    shop, name_server, monkeypatch, delay_s, routed
):
    registrar = (await shop.groups[SECOND].leader()).registrar
    later = partial(asyncio.get_running_loop().call_later, delay_s, registrar.topic_changed)
    monkeypatch.setattr(registrar, "topic_changed", later)
    async with Admin(name_server, timeout=2) as admin:
        await admin.create_topic("New")
        assert {*await admin.settings("New")} == routed


@pytest.mark.thorough
async def test_the_layout_of_a_new_topic_omits_a_retired_group(shop):
    await shop.run(f"retireGroup -b {GROUP}")
    await shop.admin.create_topic("New")
    await shop.groups[GROUP].stop()
    assert (await shop.producer.send("New", "x", key="k")).queue.broker_name == SECOND


@pytest.mark.thorough
async def test_cut_status_and_doctor_show_who_waits_for_what(shop):
    assert (await shop.run("cutStatus")).lines[0].startswith("No topic has a cut")
    await shop.run(f"updateSubGroup -c {CLUSTER} -g stock -o true")
    await shop.join("stock")
    await shop.groups[GROUP].send("T")
    await shop.run(f"spreadTopic -t T -b {SECOND}")
    assert (await shop.run(f"cutStatus -b {GROUP}")).lines == [
        f"T: {SECOND} (2 queues)",
        f"  cut 1 at the offsets {GROUP} 1,0; {SECOND} 0,0",
        f"  consumer group stock waits at cut 1 of topic T for queue 0 of {GROUP}: its offset is 0"
        " of 1; it has no consumer",
        f"The retirement of {GROUP} waits:",
        "  1 messages are not read by stock, in T",
        "  it accepts sends until retireGroup closes it",
    ]
    assert "topic" not in (await shop.run("doctor", code=None)).out
    await shop.groups[GROUP].stop()
    assert f"  {GROUP} is down" in (await shop.run("cutStatus -t T")).lines
    [hold] = (await shop.run("cutStatus --json")).json["topics"]["T"]["waiting"]
    assert hold["consumerGroup"] == "stock"
    found = (await shop.run("doctor", code=1)).out
    assert f"the broker group {GROUP} is down" in found
    assert "topics: T; waiting consumer groups: stock" in found
    await shop.run(f"retireGroup -b {GROUP} --lost")
    assert "is down" not in (await shop.run("doctor", code=None)).out


@pytest.mark.thorough
async def test_doctor_names_a_topic_without_a_layout(shop, monkeypatch):
    monkeypatch.setattr(discovery.Discovery, "_record", lambda *_: asyncio.sleep(0))
    await shop.groups[SECOND].create_topic("T", 2)
    repair = f"spreadTopic -t T -b {GROUP},{SECOND}"
    assert repair in (await shop.run("doctor", code=1)).out
    await shop.run(repair)
    assert repair not in (await shop.run("doctor", code=None)).out


@pytest.mark.thorough
async def test_a_group_that_returns_with_a_topic_tells_the_others(shop):
    await shop.admin.create_topic("Wide", queues=2)
    await shop.groups[SECOND].stop()
    await shop.groups[GROUP].delete_topic("Wide")  # as Java's tools do; ours refuse
    await shop.create("Wide")
    await shop.groups[SECOND].start()
    topics = (await shop.metadata(GROUP)).topics
    await until(lambda: (layout := topics["Wide"].layout) and SECOND in layout.queues)
    assert topics["Wide"].layout.queues == {GROUP: 2, SECOND: 2}

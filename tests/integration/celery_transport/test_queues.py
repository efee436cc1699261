"""Kombu's channels at a real broker: queues, exchanges, acknowledgements."""

import asyncio
import json
import socket
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest
from kombu import Connection, Consumer, Exchange, Producer, Queue
from kombu.pidbox import Mailbox

import ledgermq.celery  # noqa: F401 (makes the URLs known)
from ledgermq import BrokerRefused, InvalidArgument, Rule, sync
from ledgermq.celery_transport.catalog import until_done
from ledgermq.celery_transport.link import links
from ledgermq.client.connection.blocking_links import BUSY_AFTER_SENDS
from tests.support import wait_until
from tests.support.access import ADMIN
from tests.support.brokers import Brokers, with_accounts
from tests.support.users import INNER, WITH_USERS


async def in_program(program: Callable[..., None], *args: Any) -> None:
    """Run a function that blocks; afterwards the process has forgotten what it has declared."""
    try:
        await asyncio.to_thread(program, *args)
    finally:
        await asyncio.to_thread(links.close)


async def in_programs(folder: Path, *programs: Callable[[str], None], **more: Any) -> None:
    """Run functions one after the other, each with the URL of a broker."""
    async with Brokers(folder, name_servers=1, **more) as group:
        url = f"ledgermq://{await group.name_server()}"
        for program in programs:
            await in_program(program, url)


def bodies(connection: Connection, *queues: Queue, count: int, **options: Any) -> list[Any]:
    """Receive some messages, and acknowledge them."""
    found: list[Any] = []

    def take(body: Any, message: Any) -> None:
        found.append(body)
        message.ack()

    with Consumer(connection.channel(), list(queues), callbacks=[take], **options):
        while len(found) < count:
            connection.drain_events(timeout=60)
        with pytest.raises(TimeoutError):
            connection.drain_events(timeout=0.1)
    return found


async def test_queues_are_topics_and_settle_each_message(tmp_path: Path) -> None:
    def program(url: str) -> None:
        with Connection(url) as connection, connection.SimpleQueue("jobs") as jobs:
            for n in range(3):
                jobs.put(n)
            first, second, third = (jobs.get(timeout=60) for _ in range(3))
            assert {first.payload, second.payload, third.payload} == {0, 1, 2}
            first.ack()
            second.reject()
            for _ in range(20):  # more often than brokers deliver a message that fails
                third.requeue()
                again = jobs.get(timeout=60)
                assert (again.payload, again.delivery_info["redelivered"]) == (third.payload, True)
                third = again
            jobs.channel.basic_recover(requeue=True)
            jobs.get(timeout=60).ack()

    def other_program(url: str) -> None:
        """What a program has received and not settled is there for the next one."""
        with Connection(url) as connection:
            channel = connection.channel()
            jobs = Queue("jobs", channel=channel)
            # As in programs that pass on the arguments of Celery's signals.
            Producer(channel).publish("x", routing_key="jobs", signal=object())
            wait_until(lambda: channel.basic_get("jobs"))
            assert channel.queue_declare("jobs", passive=True).message_count == 0
            channel.close()
            channel = connection.channel()
            wait_until(lambda: channel.queue_declare("jobs", passive=True).message_count == 1)
            assert bodies(connection, jobs, count=1) == ["x"]

    def clean_up(url: str) -> None:
        """In a program of its own: the last long poll of the other one could take the message."""
        with Connection(url) as connection:
            channel = connection.channel()
            Producer(channel).publish("y", routing_key="jobs")
            assert channel.queue_purge("jobs") == 1
            assert channel.basic_get("jobs") is None
            channel.queue_delete("jobs")
            with pytest.raises(connection.channel_errors, match="no queue 'jobs'"):
                channel.queue_declare("jobs", passive=True)

    await in_programs(tmp_path, program, other_program, clean_up)


@pytest.mark.thorough
async def test_held_messages_are_renewed(tmp_path: Path) -> None:
    def program(url: str) -> None:
        short = Connection(url, transport_options={"invisible": 3})
        with short as connection, connection.SimpleQueue("jobs") as jobs:
            jobs.put("slow")
            message = jobs.get(timeout=60)
            with Connection(url) as other, other.SimpleQueue("jobs") as same:
                with pytest.raises(same.Empty):
                    same.get(timeout=7)
                message.ack()
                with pytest.raises(same.Empty):
                    same.get(timeout=4)

    await in_programs(tmp_path, program)


async def test_a_program_that_has_run_out_of_tasks_gets_more_at_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("_GATHER_S", "_QUICK_S"):
        monkeypatch.setattr(f"ledgermq.celery_transport.task_queue.{name}", 3600)

    def program(url: str) -> None:
        with Connection(url) as connection:
            jobs, producer = Queue("jobs"), Producer(connection.channel())
            for n in range(6):
                producer.publish(n, routing_key="jobs", declare=[jobs])
            assert sorted(bodies(connection, jobs, count=6, prefetch_count=2)) == list(range(6))

    await in_programs(tmp_path, program)


async def test_queues_of_one_process_get_what_their_bindings_say(tmp_path: Path) -> None:
    topic, fanout = Exchange("events", "topic"), Exchange("all", "fanout")

    def program(url: str) -> None:
        with Connection(url) as connection, Connection(url) as sender:
            channel = connection.channel()
            some = Queue("some", topic, routing_key="worker.#", auto_delete=True)
            every = Queue("every", fanout, exclusive=True)
            durable = Queue("kept", topic, routing_key="task.*")
            for queue in (some, every, durable):
                queue(channel).declare()
            producer = Producer(sender.channel())
            for key in ("worker.online", "task.sent", "other"):
                producer.publish(key, exchange=topic, routing_key=key)
                producer.publish(f"all {key}", exchange=fanout, delivery_mode=1)
            producer.publish("direct", routing_key="every")
            assert bodies(connection, some, count=1) == ["worker.online"]
            expected = {"direct", "all worker.online", "all task.sent", "all other"}
            assert set(bodies(connection, every, count=4)) == expected
            assert bodies(connection, durable, count=1) == ["task.sent"]

    await in_programs(tmp_path, program)


async def test_a_sender_need_not_declare_the_queues_of_workers(tmp_path: Path) -> None:
    """Two programs: what one declares, the other one does not know."""
    media, kept = Exchange("media", "topic"), Queue("video", Exchange("media", "topic"), "video.#")

    def declare(url: str) -> None:
        with Connection(url) as connection, connection.SimpleQueue("plain") as plain:
            with Consumer(connection.channel(), [kept], callbacks=[print]):
                group = "video-bound"
                admin = sync.Admin(url.removeprefix("ledgermq://"))
                with admin:
                    wait_until(lambda: admin.members(group), what="a worker that reads")
            plain.put("here")

    def send(url: str) -> None:
        with Connection(url) as connection:
            producer = Producer(connection.channel())
            for key in ("video.new", "audio.new", "video.old"):
                producer.publish(key, exchange=media, routing_key=key, declare=[media])
            producer.publish("found", exchange="plain", routing_key="plain")

    def receive(url: str) -> None:
        with Connection(url) as connection:
            assert set(bodies(connection, kept, count=2)) == {"video.new", "video.old"}
            assert set(bodies(connection, Queue("plain"), count=2)) == {"here", "found"}

    await in_programs(tmp_path, declare, send, receive)


async def test_a_batch_is_sent_at_its_end(tmp_path: Path) -> None:
    def program(url: str) -> None:
        with Connection(url) as connection:
            channel = connection.channel()
            jobs = Queue("jobs", channel=channel)
            jobs.declare()
            producer = Producer(channel, routing_key="jobs")
            with producer.batch(max_size=3):
                for n in range(5):
                    producer.publish(str(n))
                assert channel.queue_declare("jobs", passive=True).message_count == 3
            with suppress(LookupError), producer.batch():
                producer.publish("no")
                raise LookupError
            assert sorted(bodies(connection, jobs, count=5)) == list("01234")

    await in_programs(tmp_path, program)


async def test_brokers_of_java_may_refuse_to_keep_unread_tasks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("ledgermq.broker.state.attributes.KEEP_UNREAD_FOR", "unknown.here")

    def program(url: str) -> None:
        with Connection(url) as connection, connection.SimpleQueue("jobs") as jobs:
            jobs.put("x")
            assert jobs.get(timeout=60).payload == "x"

    await in_programs(tmp_path, program)
    assert "jobs: brokers will delete tasks that wait for days" in caplog.text


def limit_of(group: Brokers, name: str) -> int:
    return group.apps["n0"].node.metadata.groups[name].retry_max_times


async def test_workers_correct_the_limit_of_redeliveries(tmp_path: Path) -> None:
    """Without the key, a worker only raises a lower limit: to 16, or to a higher `max_retries`."""

    def program(group: Brokers, address: str) -> None:
        with sync.Admin(address) as admin:  # as version 0.1 has created it
            admin.create_group("old", max_retries=3)
            admin.create_topic("old")
        with Connection(f"ledgermq://{address}") as connection:
            policy = {"retry": True, "retry_policy": {"max_retries": 3}}
            connection.Producer().publish(0, routing_key="new", declare=[Queue("new")], **policy)
            assert limit_of(group, "new") == 16
            with connection.Consumer(Queue("old")):
                wait_until(lambda: limit_of(group, "old") == 16)
        lower = Connection(f"ledgermq://{address}", transport_options={"max_redeliveries": 2})
        with lower, lower.Consumer(Queue("old")):
            wait_until(lambda: limit_of(group, "old") == 2)

    async with Brokers(tmp_path, name_servers=1) as group:
        await in_program(program, group, await group.name_server())


async def test_each_virtual_host_finds_its_topic_again(tmp_path: Path) -> None:
    """Without the consumer group that records its owner, two hosts' queues would share a topic.

    To separate them, create that group, as with `mqadmin updateSubGroup -g shop-eu-mail%host%shop`,
    and restart the programs of the other host.
    """
    hosts = {"": "x-test-mail", "x": "test-mail", "x-test": "mail"}

    def send(url: str) -> None:
        for host, queue in hosts.items():
            with Connection(f"{url}/{host}") as connection:
                connection.Producer().publish(queue, routing_key=queue, declare=[Queue(queue)])

    def receive(url: str) -> None:
        for host, queue in reversed(hosts.items()):
            with Connection(f"{url}/{host}") as connection:
                connection.Producer().publish("undeclared", routing_key=queue)
                assert set(bodies(connection, Queue(queue), count=2)) == {queue, "undeclared"}

    await in_programs(tmp_path, send, receive)


async def test_tasks_of_version_0_1_are_received(tmp_path: Path) -> None:
    """Its topics have no owner, and it sends the tasks of `auto_delete` queues to the bus."""

    def old_task(queue: str) -> str:
        properties = {"delivery_info": {"exchange": "", "routing_key": queue}}
        return json.dumps({"body": "old", "content-type": "text/plain", "properties": properties})

    def program(url: str) -> None:
        address = url.removeprefix("ledgermq://")
        with sync.Admin(address) as admin, sync.Producer("old", address) as old:
            admin.create_topic("x-test-mail")
            for host, queue in (("x", "test-mail"), ("x-test", "mail")):
                old.send("x-test-mail", old_task(queue))
                with Connection(f"{url}/{host}") as connection:
                    Queue(queue)(connection).declare()
                    channel = connection.default_channel
                    message = wait_until(partial(channel.basic_get, queue, no_ack=True))
                    assert message.payload == "old"
            passing = Queue("passing", auto_delete=True)
            with Connection(url) as connection, connection.SimpleQueue(passing) as tasks:
                tasks.consumer.consume()
                old.send("celery-bus", old_task("passing"), tag="q.passing")
                assert tasks.get(timeout=60).payload == "old"

    await in_programs(tmp_path, program)


async def test_an_option_selects_one_of_two_clusters(tmp_path: Path) -> None:
    def program(address: str) -> None:
        url = f"ledgermq://{address}"
        with sync.Admin(address) as admin:
            wait_until(lambda: "other" in admin.topics(), what="the second cluster")
        with Connection(url) as connection, pytest.raises(InvalidArgument, match='"cluster": "'):
            Queue("jobs")(connection).declare()
        with Connection(url, transport_options={"cluster": "Other"}) as connection:
            for queue in (Queue("jobs"), Queue("mine", exclusive=True)):
                connection.Producer().publish("x", routing_key=queue.name, declare=[queue])
                assert bodies(connection, queue, count=1) == ["x"]
            with sync.Admin(address) as admin:
                assert [*admin.settings("jobs")] == [*admin.settings("celery-bus")] == ["other"]
                connection.default_channel.queue_delete("jobs")
                assert "jobs" not in admin.topics()

    async with Brokers(tmp_path / "first", name_servers=1) as first:
        address = await first.name_server()
        names = {"broker_cluster_name": "Other", "broker_name": "other"}
        async with Brokers(tmp_path / "other", namesrv_addr=(address,), **names):
            await in_program(program, address)


async def test_an_unused_queue_of_results_expires(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ledgermq.celery_transport.inbox._ROUTE_S", 0.05)

    def program(url: str) -> None:
        used, unused = (Queue(str(uuid4()), auto_delete=True, expires=0.3) for _ in range(2))
        with Connection(url) as connection, connection.Consumer(used):
            unused(connection).declare()
            wait_until(lambda: unused.name not in connection.transport.link.inboxes)
            assert used.name in connection.transport.link.inboxes

    await in_programs(tmp_path, program)


async def test_send_timeout_ends_a_publish_without_brokers(tmp_path: Path) -> None:
    def fail(connection: Connection) -> None:
        for queue in ("jobs", "not yet declared"):
            with pytest.raises(connection.connection_errors, match=r"no response in 0\.2 s"):
                connection.Producer().publish("x", routing_key=queue, declare=[Queue(queue)])

    async with Brokers(tmp_path, name_servers=1) as group:
        url = f"ledgermq://{await group.name_server()}"
        patient, quick = Connection(url), Connection(url, transport_options={"send_timeout": 0.2})
        await asyncio.to_thread(lambda: Queue("jobs")(patient).declare())
        await group.stop()
        await in_program(fail, quick)


async def test_accounts(tmp_path: Path) -> None:
    """An administrator declares the queues; workers need no more than PUB and SUB."""
    rules = f"""\
accounts:
  - accessKey: {ADMIN.access_key}
    secretKey: {ADMIN.secret_key}
    admin: true
  - accessKey: worker-key
    secretKey: worker-secret
    topicPerms: [jobs=PUB|SUB, celery-bus=PUB|SUB]
    groupPerms: [jobs=SUB, TOOLS_CONSUMER=SUB]
"""

    def program(address: str) -> None:
        jobs, mine = Queue("jobs"), Queue("mine", exclusive=True)
        for key, secret in ((ADMIN.access_key, ADMIN.secret_key), ("worker-key", "worker-secret")):
            with Connection(f"ledgermq://{key}:{secret}@{address}") as connection:
                for queue in (jobs, mine):
                    queue(connection.channel()).declare()
                    Producer(connection.channel()).publish("x", routing_key=queue.name)
                    assert bodies(connection, queue, count=1) == ["x"]
                # Remote control needs no permission for celery-exchanges.
                Mailbox("celery", type="fanout")(connection).cast(["worker"], "ping")
        with Connection(f"ledgermq://{ADMIN.access_key}:{ADMIN.secret_key}@{address}") as admin:
            admin.Producer().publish("x", routing_key="jobs", headers={"eta": "2100-01-01"})
            assert admin.default_channel.queue_purge("jobs") == 1

    async with with_accounts(tmp_path, rules) as address:
        await in_program(program, address)


async def test_rights_to_purge_and_a_refusal_that_is_not_retried(tmp_path: Path) -> None:
    own = ("Topic:jobs", "Topic:celery-bus", "Group:jobs", "Group:TOOLS_CONSUMER")
    delayed = ("Topic:RMQ_SYS_LEDGERMQ_WHEEL", "Topic:RMQ_SYS_LEDGERMQ_RECALL")
    rules = [Rule(r, ["All"]) for r in own] + [Rule(r, ["Sub"]) for r in delayed]
    rules += [Rule("Group:*", ["List"]), Rule("Group:SCHEDULE_CONSUMER", ["Get"])]

    def program(url: str) -> None:
        server = url.removeprefix("ledgermq://")
        with sync.Admin(server, access_key=INNER.access_key, secret_key=INNER.secret_key) as admin:
            admin.create_user("boss", "p")
            admin.set_rules("boss", rules)
        with Connection(f"ledgermq://boss:p@{server}") as connection:
            jobs = connection.SimpleQueue("jobs")
            jobs.put(1)
            assert jobs.clear() == 1
            jobs.channel.queue_delete("jobs")

    await in_programs(tmp_path, program, **WITH_USERS)
    attempts = []

    async def refused() -> None:
        attempts.append(1)
        raise BrokerRefused("h:1", 16, "check signature failed.")

    with pytest.raises(BrokerRefused):
        await until_done(refused)
    assert attempts == [1]


@pytest.mark.thorough
async def test_health_names_a_held_task_and_a_queue_without_a_worker(tmp_path: Path) -> None:
    def program(url: str) -> None:
        with (
            Connection(url) as connection,
            connection.SimpleQueue("jobs") as jobs,
            connection.SimpleQueue("typo") as typo,
            sync.Admin(url.removeprefix("ledgermq://")) as admin,
        ):
            typo.put(1)
            jobs.put(1)
            held = jobs.get(timeout=60)

            def kinds() -> list[list[str]]:
                return [
                    [f.kind for f in admin.health(queue).findings] for queue in ("jobs", "typo")
                ]

            wait_until(lambda: kinds() == [["blocking_message"], ["no_members"]], 60, "findings")
            assert (jobs.qsize(), admin.health("jobs").lag) == (0, 1)
            held.ack()
            wait_until(lambda: kinds()[0] == [], 60, "the end of the finding")

    await in_programs(tmp_path, program, consumer_stuck_ms=450)


async def test_a_lone_sender_uses_its_own_thread_and_others_use_the_loop(tmp_path: Path) -> None:
    def program(url: str) -> None:
        queue, total = Queue("jobs"), BUSY_AFTER_SENDS + 8
        with Connection(url) as connection:
            producer, link = Producer(connection), connection.default_channel._link
            for n in range(total):
                producer.publish(n, routing_key="jobs", declare=[queue])
            (blocking,) = link._producer._links.by_address.values()
            blocking.used_ms = used_ms = blocking.used_ms - 1
            link._putting.append(None)  # another thread is sending
            producer.publish(total, routing_key="jobs")
            link._putting.pop()
            assert blocking.used_ms == used_ms
            blocking._socket.shutdown(socket.SHUT_RDWR)  # the loop retries the next send
            producer.publish(total + 1, routing_key="jobs")
            assert sorted(bodies(connection, queue, count=total + 2)) == [*range(total + 2)]

    await in_programs(tmp_path, program)

"""No step of the event loop grows with the state. The work is counted in lines of Python."""

import asyncio
import gc
import sys
import weakref
from contextvars import ContextVar, copy_context
from itertools import product

import pytest

from ledgermq.base import budget
from ledgermq.base.clock import mono_ms
from ledgermq.broker.consumers import long_polling
from ledgermq.broker.consumers.health.members import ask_members
from ledgermq.broker.consumers.health.watch import ConsumerWatch
from ledgermq.broker.consumers.long_polling import HeldPull
from ledgermq.broker.group.exports import Exports
from ledgermq.broker.requests.consumers.offsets import all_offsets
from ledgermq.broker.state.parts.groups import GroupPut, OffsetsPut
from ledgermq.broker.state.parts.topics import TopicPut
from ledgermq.remoting import frame
from ledgermq.remoting.bodies.group import SubscriptionGroupConfig
from ledgermq.remoting.bodies.heartbeat import ConsumerData, HeartbeatData
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from tests.support import until
from tests.support.brokers import HOST, Brokers, service_of
from tests.support.requests import pull_request
from tests.unit.broker.fakes import client, topic

SIZES = 600, 1800
IS_COUNTED = ContextVar("is_counted", default=False)
# These jobs run in tasks and timers that the broker has started earlier.
FILES = {
    "registration": ("registration.py", "due_topics.py", "route_table.py", "bodies/base.py"),
    "held pulls": ("long_polling.py",),
}


def grow(app, first, end):
    """Add topics, each with a queue, a consumer group, its offset, its client and a held pull."""
    for name in (f"N{n}" for n in range(first, end)):
        for row in (
            TopicPut(config=topic(name, 1)),
            GroupPut(config=SubscriptionGroupConfig(group_name=name)),
            OffsetsPut(offsets={name: {name: {0: 1}}}),
        ):
            app.metadata._change(row, 0, 0)
        queues = app.dispatcher.queues
        queues.append(queues.get(name, 0), 0, 100, 0)
        app.stats.on_put(name, 1, 100)
        beat = HeartbeatData(client_id=name, consumer_data_set=[ConsumerData(group_name=name)])
        app.clients.heartbeat(
            client(), beat, address="a:1", language="JAVA", version=400, now_ms=2**60
        )
        held = HeldPull(mono_ms() + 600_000, None, lambda _: None, lambda: False)
        app.requests.polling.hold(name, 0, held)


async def lines_of(work, files):
    """Return the most lines that the work, or code in these files, runs in one loop iteration."""
    lines, context = [0], copy_context()
    context.run(IS_COUNTED.set, True)

    def count(_frame, _event, _argument):
        lines[-1] += 1
        return count

    def trace(frame, _event, _argument):
        is_counted = IS_COUNTED.get() or any(part in frame.f_code.co_filename for part in files)
        return count if is_counted else None

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        task = asyncio.create_task(work(), context=context)
        while not task.done():
            lines.append(0)
            await asyncio.sleep(0)
        await task
    finally:
        sys.settrace(before)
    return max(lines)


def jobs_of(group, app):
    table = group.name_servers[0].server.table

    async def register():
        app.registrar.changed()
        last = next(reversed(app.metadata.topics))
        await until(lambda: table.route(last))

    async def called(function, *arguments):
        function(*arguments)
        for _ in range(30):
            await asyncio.sleep(0)

    async def scrape():
        service_of(app, ConsumerWatch)._has_surveyed = False  # or it lists the groups from before
        await app._metrics._make_text()

    return {
        "registration": register,
        "snapshot": app.dispatcher._keeper.take,
        "queue files": app.dispatcher.queues.flush_some,
        "exports": service_of(app, Exports).write,
        "scrape": scrape,
        "all offsets": lambda: all_offsets(app.requests, client(), request(43)),
        "new leader": lambda: called(app.requests.layouts.lead, True),
        "silent clients": lambda: called(app.requests.groups.manager.expire),
        "held pulls": lambda: asyncio.sleep(0.25),
        "changed topic": lambda: called(app.requests.polling.wake_topic, "Other"),
    }


@pytest.mark.thorough
async def test_the_longest_step_of_each_job_is_the_same_at_both_sizes(tmp_path, monkeypatch):
    monkeypatch.setattr(budget, "_ITERATION_MS", 0)
    async with Brokers(tmp_path, name_servers=1) as group:
        app, longest = await group.leader(), {}
        await until(lambda: all(due.parts_on for due in app.registrar._due.values()))
        await app._metrics._make_text()  # it imports a library
        # The broker must not do these jobs by itself before they are counted.
        app.dispatcher._keeper.active = False
        service_of(app, Exports)._task.cancel()
        await service_of(app, ConsumerWatch).close()
        monkeypatch.setattr(long_polling, "_MAX_CHECKED", 50)
        for first, end in zip((0, *SIZES), SIZES, strict=False):
            grow(app, first, end)
            for name, job in jobs_of(group, app).items():
                longest.setdefault(name, []).append(await lines_of(job, FILES.get(name, ())))
        app.dispatcher.serving = False  # its units are made up
    assert min(min(lines) for lines in longest.values()) > 10
    assert {job: n for job, n in longest.items() if n[1] > 1.2 * n[0] + 1000} == {}


async def test_a_new_topic_is_registered_by_itself(tmp_path, monkeypatch):
    async with Brokers(tmp_path, name_servers=1) as group:
        app, table = await group.leader(), group.name_servers[0].server.table
        await until(lambda: all(due.parts_on for due in app.registrar._due.values()))
        for n in range(450):
            app.metadata._change(TopicPut(config=topic(f"N{n}", 1)), 0, 0)
        sizes, register = [], table.register
        monkeypatch.setattr(
            table,
            "register",
            lambda r, *a, **k: sizes.append(len(r.topics)) or register(r, *a, **k),
        )
        app.registrar.changed()
        await until(lambda: table.route("N449"))
        assert max(sizes) <= 200
        sizes.clear()
        await group.create_topic("N7", 5)
        await group.create_topic("New", 2)
        await until(lambda: table.route("New"))
        assert sum(sizes) == 2
        assert [table.route(n).queue_datas[0].write_queue_nums for n in ("N7", "New")] == [5, 2]


@pytest.mark.thorough
async def test_a_busy_new_leader_is_in_the_routes_before_it_registers_all(tmp_path, monkeypatch):
    async with Brokers(tmp_path, nodes=3, name_servers=1) as group:
        old, table = await group.leader(), group.name_servers[0].server.table
        await group.create_topic("T")
        await old.node.create_group(SubscriptionGroupConfig(group_name="CG"))
        apps = group.apps.values()
        await until(lambda: all(d.parts_on for a in apps for d in a.registrar._due.values()))
        for app, n in product(apps, range(1000)):
            app.metadata._change(TopicPut(config=topic(f"N{n}", 1)), 0, 0)
        monkeypatch.setattr(budget, "_PREFERRED_MS", 600_000)
        monkeypatch.setattr(budget, "_LATELY_MS", 600_000)
        budget.current().put_off(lambda: None)  # as a request that had to wait

        new = await group.hand_over(old)
        await until(lambda: table.route("T").broker_datas[0].leader == new.config.address)
        survey = asyncio.create_task(service_of(new, ConsumerWatch).reports())
        await new.registrar.announce("N999")
        assert table.route("N999")
        assert (table.route("N998"), survey.done()) == (None, False)

        monkeypatch.setattr(budget, "_LATELY_MS", 0)
        await until(lambda: table.route("N998"))
        await survey


async def test_a_name_server_that_drops_missing_topics_gets_all(tmp_path):
    async with Brokers(tmp_path, name_servers=1) as group:
        app, server = await group.leader(), group.name_servers[0].server
        for n in range(450):
            app.metadata._change(TopicPut(config=topic(f"N{n}", 1)), 0, 0)
        app.registrar.changed()
        await until(lambda: server.table.route("N449"))
        object.__setattr__(server.config, "delete_topic_with_broker_registration", True)
        await group.create_topic("First")
        await group.delete_topic("N1")
        await group.create_topic("Second")
        await until(lambda: server.table.route("Second") and not server.table.route("N1"))
        assert server.table.route("N0")


async def test_a_closed_connection_is_freed_without_the_collector(tmp_path):
    async with Brokers(tmp_path) as group:
        app = await group.leader()
        await group.create_topic("T")
        beat = HeartbeatData(client_id="c", consumer_data_set=[ConsumerData(group_name="CG")])
        commands = [request(RequestCode.HEART_BEAT, body=beat.encode())] + [
            pull_request("T", 0, sys_flag=2 | 4, subscription=tags) for tags in ("*", "A")
        ]
        gc.disable()
        try:
            _, writer = await asyncio.open_connection(HOST, app.config.listen_port)
            writer.writelines(map(frame.encode, commands))
            await until(lambda: len(app.requests.polling) == 2 and app.clients.connections())
            connection = weakref.ref(app.clients.connections()[0])
            asking = asyncio.create_task(ask_members(app.clients, "CG", asyncio.Lock()))
            await until(lambda: connection()._calls)
            writer.close()
            assert (await asking)[0].is_silent
            await until(lambda: connection() is None, what="a freed connection")
        finally:
            gc.enable()

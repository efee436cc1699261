"""All views show the same backlog: the messages that a consumer group has not finished."""

import asyncio
import re
from contextlib import AsyncExitStack
from typing import NamedTuple

import pytest

from ledgermq import Admin, Consumer, Producer, Retry, SimpleConsumer
from ledgermq.remoting.bodies.group import SubscriptionGroupConfig
from tests.integration.admin.conftest import mqadmin
from tests.integration.broker.health.test_watch import QUICK
from tests.support import until
from tests.support.brokers import ALONE, Brokers


class Site(NamedTuple):
    """A broker group with the topic Orders."""

    brokers: Brokers
    where: str
    admin: Admin
    producer: Producer
    stack: AsyncExitStack

    async def run(self, group: str, handler, kind=Consumer, **options) -> None:
        consumer = kind(
            group, "Orders", self.where, start="earliest", drain_timeout=0.01, **options
        )
        await self.stack.enter_async_context(consumer)
        self.stack.callback(asyncio.create_task(consumer.run(handler)).cancel)

    async def popping(self, group: str) -> SimpleConsumer:
        consumer = SimpleConsumer(group, "Orders", self.where, start="earliest")
        return await self.stack.enter_async_context(consumer)

    async def metric(self, kind: str, group: str) -> dict[tuple[str, str], float]:
        """Return the values of a consumer group that are not 0, by topic and `is_retry`."""
        figures = await (await self.brokers.leader())._metrics._collect()
        return {
            (labels["topic"], labels["is_retry"]): value
            for metric in figures.metrics
            if metric.name == f"rocketmq_consumer_{kind}"
            for labels, value in metric.samples
            if labels["consumer_group"] == group and value
        }

    async def all_show(self, group: str, lag: int) -> None:
        async def has_lag() -> bool:
            return (await self.admin.health(group)).lag == lag

        await until(has_lag, what=f"a lag of {lag}")
        assert sum(queue.lag for queue in await self.admin.lag(group)) == lag
        assert sum((await self.metric("lag_messages", group)).values()) == lag
        shown = (await mqadmin("consumerProgress", "-n", self.where, "-g", group)).out
        assert re.findall(r"Diff Total: (\d+)", shown) == [str(lag)]


@pytest.fixture
async def site(tmp_path, request):
    how = QUICK | getattr(request, "param", ALONE)
    async with Brokers(tmp_path, **how) as brokers, AsyncExitStack() as stack:
        where = await brokers.name_server()
        await brokers.create_topic("Orders")
        admin = await stack.enter_async_context(Admin(where))
        producer = await stack.enter_async_context(Producer("shop", where))
        yield Site(brokers, where, admin, producer, stack)


async def test_popped_messages_and_their_retries(site: Site) -> None:
    await site.producer.send_many("Orders", ["x"] * 10)
    consumer = await site.popping("jobs")
    found = await consumer.receive(6)
    await consumer.ack(found[0], found[2])
    await site.all_show("jobs", 8)
    assert await site.metric("inflight_messages", "jobs") == {("Orders", "false"): 4}
    assert await site.metric("ready_messages", "jobs") == {("Orders", "false"): 4}
    [queue] = await site.admin.lag("jobs", "Orders")
    assert (queue.committed, queue.in_flight, queue.lag) == (1, 4, 8)

    await consumer.change_invisible(found[1], 0)

    async def is_retried() -> bool:
        lags = await site.metric("lag_messages", "jobs")
        return lags == {("Orders", "false"): 7, ("Orders", "true"): 1}

    await until(is_retried, what="the retry under the label of its topic")
    await site.all_show("jobs", 8)


@pytest.mark.thorough
@pytest.mark.parametrize("site", [{"nodes": 3}], indirect=True)
async def test_retries_that_wait_for_their_delay_also_at_a_new_leader(site: Site) -> None:
    await site.producer.send_many("Orders", ["x"] * 3)
    await site.producer.send("Orders", "no retry", delay=600)
    await site.run("mail", lambda _: Retry(delay=600))

    async def are_delayed() -> bool:
        return await site.metric("lag_messages", "mail") == {("%RETRY%mail", "true"): 3}

    await until(are_delayed, what="three delayed retries")
    await site.all_show("mail", 3)
    await site.brokers.hand_over(await site.brokers.leader())
    await until(are_delayed, what="the retries at the new leader")
    backlogs = (await site.brokers.leader()).requests.groups.backlogs
    backlogs.delayed.lead(ready=True)
    await backlogs.prepare()
    assert backlogs.delayed.count("%RETRY%mail") == 3, "before the first survey"


@pytest.mark.thorough
async def test_a_scrape_and_a_survey_read_no_bodies(site: Site, monkeypatch) -> None:
    leader, names = await site.brokers.leader(), [f"g{number}" for number in range(20)]
    source, sizes = leader.reader._source, []
    read_at = source.read_at
    monkeypatch.setattr(source, "read_at", lambda *at: sizes.append(at[1]) or read_at(*at))
    monkeypatch.setattr(source, "gather_nowait", None)
    await leader.requests.groups.watch.close()
    sent = await site.producer.send("Orders", bytes(3000), keys="large")
    for name in names:
        await leader.node.create_group(SubscriptionGroupConfig(group_name=name))
    await leader.node.put_offsets({(name, "Orders", 0): 0 for name in names})

    await until(lambda: site.metric("lag_latency", "g7"))
    sizes.clear()
    assert await site.metric("queueing_latency", "g7")
    assert sizes == [], "the survey knows the store times"

    leader.requests.groups.watch.lead(ready=True)

    async def named():
        return [(f.message_id, f.keys) for f in (await site.admin.health("g7")).findings]

    assert await until(named) == [(sent.msg_id, "large")]
    assert 0 < max(sizes) < 500

"""No send that was chosen by an old layout is stored after the cut, and none of ours fails."""

import asyncio
from collections import defaultdict
from contextlib import suppress
from pathlib import Path

import pytest

from ledgermq import Consumer, Producer, sync
from ledgermq.broker.layout import route_check, store
from ledgermq.broker.state import layouts
from ledgermq.client.admin.layouts import change_layout, forget_broker, layout_at
from ledgermq.client.errors import AdminError, NoLeader
from ledgermq.client.outgoing import Outgoing
from ledgermq.client.producer.send_request import send_request as encoded_send
from ledgermq.client.result import MessageQueue
from ledgermq.remoting import frame
from ledgermq.remoting.bodies.layout import ANY_LAYOUT, LayoutChange, Phase, layout_mark
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.remoting.headers.topic import TopicRequest
from tests.support import until
from tests.support.brokers import pull_all
from tests.support.requests import send_request, topic_request

from .pair import Pair, pair

KEYS = [f"k{n}" for n in range(12)]
OLD, NEW = layout_mark({"A": 2}), layout_mark({"A": 2, "B": 2})


def begin(number: int = 1, **queues: int) -> RemotingCommand:
    """The only request of a command that is interrupted after it."""
    change = LayoutChange(topic="T", number=number, queues=queues)
    return request(RequestCode.CHANGE_LAYOUT, body=change.encode())


async def has_phase(both: Pair, phase: Phase, *names: str) -> None:
    async def is_reached() -> bool:
        found = [await both.layout(name) for name in names or both.groups]
        return all(layout.number and layout.phase >= phase for layout in found)

    await until(is_reached, what=phase.name)


async def stored_by_key(both: Pair) -> dict[str, list[int]]:
    """Return the numbers of each key: those before the first cut, then those before the next."""
    cuts, rows = (await both.layout("A")).cuts, []
    for name, group in both.groups.items():
        for queue_id in range((await group.leader()).metadata.topics["T"].read_queue_nums):
            ends = [[*cut.ends[name], *[0] * 8][queue_id] for cut in cuts]
            for m in await pull_all(group, "T", queue_id):
                key, number = m.body.decode().split()
                part = sum(m.queue_offset >= end for end in ends)
                rows.append((key, part, name, queue_id, m.queue_offset, int(number)))
    places = {row[:4] for row in rows}
    assert len(places) == len({place[:2] for place in places}), "a key is in two queues at a time"
    found = defaultdict(list)
    for key, *_, number in sorted(rows):
        found[key].append(number)
    return found


async def test_keys_stay_in_order_through_a_spread_with_a_backlog(tmp_path: Path) -> None:
    seen = defaultdict(list)
    async with pair(tmp_path) as both, Producer("p", both.address, timeout=60) as producer:
        for number in range(6):
            if number == 3:
                await both.change(2, 2)
            await asyncio.gather(*(producer.send("T", str(number), key=key) for key in KEYS))
        assert await pull_all(both.b, "T")

        async def handle(message) -> None:
            await asyncio.sleep(0.005)
            seen[message.key].append(int(message.body))

        async with Consumer("g", "T", both.address, start="earliest", ordered=True) as consumer:
            worker = asyncio.create_task(consumer.run(handle))
            await until(lambda: sum(map(len, seen.values())) == 6 * len(KEYS), what="all messages")
            worker.cancel()
    assert seen == {key: list(range(6)) for key in KEYS}


@pytest.mark.thorough
async def test_pipelined_sends_stay_in_order_through_several_changes(tmp_path: Path) -> None:
    async with pair(tmp_path) as both, Producer("p", both.address, timeout=60) as producer:
        await producer.send_many("T", ["first 0"], key="first")

        async def change() -> None:
            for a, b in ((2, 2), (4, 3), (1, 3), (0, 2)):
                await both.change(a, b, is_strict=True)

        changing, sends, count = asyncio.create_task(change()), [], 0
        while not changing.done():
            sends += [asyncio.create_task(producer.send("T", f"{k} {count}", key=k)) for k in KEYS]
            count += 1
            await asyncio.sleep(0.003)
        await asyncio.gather(changing, *sends)
        assert producer.stats.retries
        expected = {key: list(range(count)) for key in KEYS}
        assert await stored_by_key(both) == expected | {"first": [0]}


@pytest.mark.thorough
async def test_series_batches_and_blocking_sends_follow_a_change(tmp_path: Path) -> None:
    async with pair(tmp_path) as both, Producer("p", both.address, timeout=60) as producer:
        blocking = sync.Producer("p", both.address, timeout=60)
        await asyncio.to_thread(blocking.start)
        for first, (a, b) in zip((0, 2000, 4000), ((2, 0), (0, 3), (3, 0)), strict=True):
            await both.change(a, b, is_strict=True)
            await producer.send_many("T", [f"many {first + n}" for n in range(2000)], key="many")
            await producer.send_batch("T", [f"batch {first + n}" for n in range(2)], key="batch")
            await asyncio.to_thread(blocking.send, "T", f"blocking {first}", key="blocking")
        await asyncio.to_thread(blocking.close)
        assert await stored_by_key(both) == {
            "many": list(range(6000)),
            "batch": [0, 1, 2000, 2001, 4000, 4001],
            "blocking": [0, 2000, 4000],
        }


@pytest.mark.thorough
@pytest.mark.parametrize("is_strict", [False, True])
async def test_which_sends_are_rejected(tmp_path: Path, is_strict: bool) -> None:
    async def codes(mark: int) -> set[int]:
        """The responses of the handler, the batched path, and a follower."""
        out = Outgoing("T", b"x", 0, 0, "", "")
        batched = [encoded_send("PG", out, MessageQueue("T", "A", 0), mark) for _ in range(2)]
        commands = [send_request("T", layout=mark or None)]
        commands += [frame.decode(send.data[4:]) for send in batched]
        apps = [await both.a.leader()] * 2 + (await both.a.followers())[:1]
        return {(await both.a.ask(*pair)).code for pair in zip(apps, commands, strict=True)}

    async with pair(tmp_path, a_nodes=3) as both:
        await both.a.followers()
        await both.change(2, 2, is_strict=is_strict)
        assert await codes(OLD) == {ResponseCode.SYSTEM_BUSY}
        assert await codes(NEW) == await codes(ANY_LAYOUT) == {0}
        assert await codes(0) == {ResponseCode.SYSTEM_BUSY if is_strict else 0}
        async with Producer("p", both.address, timeout=60) as producer:
            await producer.send_many("T", ["without a key"] * 8)
        settle = LayoutChange(topic="T", number=1, phase=Phase.SETTLED)
        await both.done("A", request(RequestCode.CHANGE_LAYOUT, body=settle.encode()))
        assert await codes(0) == {0}
        assert await codes(OLD) == {ResponseCode.SYSTEM_BUSY}


@pytest.mark.thorough
async def test_a_settled_layout_yields_to_a_changed_route(tmp_path: Path, monkeypatch) -> None:
    async with pair(tmp_path) as both:
        await both.change(2, 2)
        assert "has just got a new layout" in (await both.ask("A", topic_request("T", 5))).remark
        monkeypatch.setattr(store, "SETTLE_MS", 0)
        await has_phase(both, Phase.SETTLED)
        await both.done("A", topic_request("T", 5))
        assert (await both.layout("A")).mark == NEW

        async def is_registered() -> bool:
            return (await both.session.route("T")).queue_datas[0].write_queue_nums == 5

        await until(is_registered)
        async with Producer("p", both.address, timeout=60) as producer:
            sent = [await producer.send("T", "x", key=f"k{n}") for n in range(60)]
        assert len({result.queue for result in sent}) == 7


@pytest.mark.thorough
async def test_leaders_finish_a_change_without_the_command(tmp_path: Path) -> None:
    async with pair(tmp_path, a_nodes=3) as both, Producer("p", both.address) as producer:
        await both.a.followers()
        await producer.send("T", "k 0", key="k", timeout=60)
        await both.b.crash()
        await both.done("A", begin(A=1, B=2))
        with pytest.raises(NoLeader, match="layout of the topic is changing"):
            await producer.send("T", "k 9", key="k", timeout=0.2)
        assert "another command" in (await both.ask("A", begin(A=3, B=2))).remark
        assert (await both.ask("A", begin(2, A=3, B=2))).code == ResponseCode.SYSTEM_BUSY
        waiting = asyncio.create_task(producer.send("T", "k 1", key="k", timeout=60))
        await both.a.crash((await both.a.leader()).config.dleger_self_id)
        await both.b.start()
        await waiting
        await has_phase(both, Phase.PUBLISHED)
        assert (await both.layout("A")).cuts == (await both.layout("B")).cuts
        assert (await both.change(1, 2)).number == 1
        assert await stored_by_key(both) == {"k": [0, 1]}


@pytest.mark.thorough
async def test_a_change_ends_without_a_group_that_is_lost(tmp_path: Path) -> None:
    async with pair(tmp_path) as both, Producer("p", both.address, timeout=60) as producer:
        await both.b.crash()
        await both.done("A", begin(A=3, B=2))
        await forget_broker(both.session, "T", "B", at=["A"])
        await producer.send("T", "x", key="k")
        assert (await layout_at(both.session, "T", "A")).queues == {"A": 3}


@pytest.mark.thorough
async def test_impossible_layouts_change_nothing(tmp_path: Path, monkeypatch) -> None:
    async with pair(tmp_path) as both:
        await both.done("A", topic_request("Jobs", 4, attributes="+message.type=PRIORITY"))
        for topic, queues, problem in (
            ("T", {"A": 0, "B": 0}, "no broker group would have a write queue"),
            ("T", {"A": -1, "B": 2}, "give each broker group 0 to"),
            ("Jobs", {"A": 2}, "use updateTopic"),
            ("Missing", {"A": 2}, "does not exist"),
            ("A", {"A": 2}, "system topic"),
        ):
            with pytest.raises(AdminError, match=problem):
                await change_layout(both.session, topic, queues, is_strict=False)
        assert (await both.change(2, 0)).number == 0
        await both.a.send("T", b"retains all cuts")
        for count in range(3, 21):
            await both.change(count, 0)
        for group in ("G1", "G2"):
            await both.lock("B", group)
        for limit, value, problem in (
            ("MAX_CUTS", 18, "it has 18 cuts"),
            ("MAX_ENDS", 200, "it has 18 cuts"),
            ("MAX_ORDERED_GROUPS", 1, "1 ordered consumer groups"),
        ):
            monkeypatch.setattr(layouts, limit, value)
            with pytest.raises(AdminError, match=problem):
                await both.change(1, 1)
            monkeypatch.undo()
        assert [(await both.layout(name)).number for name in "AB"] == [18, 18]


@pytest.mark.parametrize(
    "cause",
    [
        "down",
        pytest.param("not registered", marks=pytest.mark.thorough),
        pytest.param("deleted", marks=pytest.mark.thorough),
    ],
)
async def test_keys_leave_a_group_only_if_an_operator_has_removed_it(
    tmp_path: Path, monkeypatch, cause: str
) -> None:
    async def offer() -> int:
        reply = await both.ask("A", send_request("T", layout=OLD))
        assert reply.code == ResponseCode.SYSTEM_BUSY
        return int(reply.ext["layout"])

    async def has_route(count: int) -> bool:
        with suppress(AdminError):
            queues = (await both.session.route("T")).queue_datas
            return sum(one.write_queue_nums for one in queues) == count
        return False

    monkeypatch.setattr(store, "SETTLE_MS", 0)
    monkeypatch.setattr(route_check, "_VALID_MS", 600_000)
    async with pair(tmp_path) as both:
        await both.change(2, 2)
        await has_phase(both, Phase.SETTLED)
        if cause == "down":
            await both.b.stop()
        elif cause == "deleted":
            await both.b.delete_topic("T")
            code, header = RequestCode.DELETE_TOPIC_IN_NAMESRV, TopicRequest(topic="T")
            await both.session.update_name_servers(code, header)
            await both.done("A", topic_request("Other", 1))  # A registers again
        # "not registered": only the sender's name server lacks B.
        await until(lambda: has_route(4 if cause == "not registered" else 2))
        routes = (await both.a.leader()).requests.layouts.routes
        assert await offer() == 0
        await until(lambda: not routes._checks)
        assert await offer() == (NEW if cause == "deleted" else 0)

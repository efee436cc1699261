"""Members of a group: queue assignment, revoked queues, offsets, failing leaders."""

import asyncio
import logging
import re
from datetime import UTC, datetime, timedelta

import pytest

from ledgermq.base.clock import wall_ms
from ledgermq.client.consumer.pull import assignment as assignment_module
from ledgermq.client.consumer.pull import member as member_module
from ledgermq.client.consumer.push_consumer import Consumer
from ledgermq.client.errors import BackgroundFailure
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import response
from ledgermq.remoting.headers.pull import PullMessageRequest
from tests.support import until

from .fake import FakeCluster

PULL, COMMIT = RequestCode.PULL_MESSAGE, RequestCode.UPDATE_CONSUMER_OFFSET
MEMBERS, BACK = RequestCode.GET_CONSUMER_LIST_BY_GROUP, RequestCode.CONSUMER_SEND_MSG_BACK


def consumer(cluster, topics="T", **kwargs):
    return Consumer("cg", topics, cluster.nameserver, **({"start": "earliest"} | kwargs))


def shares(*consumers, topic="T"):
    return [
        sorted(q.queue_id for q in c._member.assignments if q.topic == topic) for c in consumers
    ]


def offset(cluster, queue_id=0, topic="T"):
    return cluster.group.offsets.get(("cg", topic, queue_id))


async def begun(c, count):
    """Wait until `count` queues of T have their first offset."""
    mine = c._member.assignments
    await until(
        lambda: (
            sum(a.process_queue is not None and a.queue.topic == "T" for a in mine.values())
            == count
        )
    )


class TestRebalance:
    async def test_single_member_gets_all_queues_and_the_retry_topic(self, cluster):
        async with consumer(cluster) as c:
            await until(lambda: shares(c) == [[0, 1]])
            await until(lambda: shares(c, topic="%RETRY%cg") == [[0]])

    async def test_two_members_share_the_queues(self, cluster):
        cluster.topics["T"] = 4
        async with consumer(cluster) as one:
            await until(lambda: shares(one) == [[0, 1, 2, 3]])
            async with consumer(cluster) as two:
                await until(lambda: sorted(shares(one, two)) == [[0, 1], [2, 3]])
            await until(lambda: shares(one) == [[0, 1, 2, 3]])

    async def test_member_without_a_share_gets_no_queue(self, cluster):
        async with consumer(cluster) as a, consumer(cluster) as b, consumer(cluster) as c:
            await until(lambda: sorted(shares(a, b, c)) == [[], [0], [1]])

    async def test_asks_another_broker_for_the_members_if_one_is_silent(self, monkeypatch):
        monkeypatch.setattr(member_module, "_MEMBERS_TIMEOUT_MS", 1000)
        cluster = await FakeCluster.open("a", "b")
        cluster.topics["T"] = 1
        async with consumer(cluster) as c:
            await until(lambda: shares(c) == [[0, 0]])
            cluster.nodes["a"][0].silent.add(MEMBERS)
            route = c._member.instance.routes.cached("T")
            for _ in range(4):  # which one is asked first is random
                assert await c._member._members(route) == [c._member.instance.client_id]
        await cluster.close()

    async def test_delivers_every_message_while_members_change(self, cluster):
        cluster.topics["T"] = 4
        seen: set[bytes] = set()
        wanted = {b"%d" % i for i in range(400)}

        async def handler(message):
            seen.add(message.body)

        async def put():
            for i in range(400):
                cluster.put("T", i % 4, b"%d" % i)
                if i % 20 == 0:
                    await asyncio.sleep(0)

        async with consumer(cluster) as one:
            first = asyncio.create_task(one.run(handler))
            putting = asyncio.create_task(put())
            async with consumer(cluster) as two:
                second = asyncio.create_task(two.run(handler))
                await putting
                await until(lambda: sorted(shares(one, two)) == [[0, 1], [2, 3]])
                await two.close()
                await second
            await until(lambda: seen == wanted)
            await one.close()
            await first

    async def test_ignores_notifications_of_other_groups(self, cluster):
        async with consumer(cluster) as c:
            await until(lambda: shares(c, topic="%RETRY%cg") == [[0]])
            asked = cluster.broker.count(MEMBERS)
            cluster.broker.members["other"] = dict(cluster.broker.members["cg"])
            cluster.broker._notify("other")
            cluster.broker._notify("cg")
            await until(lambda: cluster.broker.count(MEMBERS) > asked)
            assert cluster.broker.count(MEMBERS) <= asked + 2

    async def test_assigns_queues_added_later(self, cluster):
        async with consumer(cluster) as c:
            await until(lambda: shares(c) == [[0, 1]])
            cluster.topics["T"] = 3
            await c._member.instance.routes.refresh("T")
            await until(lambda: shares(c) == [[0, 1, 2]])

    async def test_consumes_a_topic_created_later(self, cluster):
        async with consumer(cluster, {"Later": "*"}) as c:
            await until(lambda: c._member.instance._heartbeat_sent)
            assert shares(c, topic="Later") == [[]]
            cluster.topics["Later"] = 1
            cluster.put("Later", 0, b"x")
            assert (await anext(aiter(c))).body == b"x"

    async def test_retries_until_the_broker_lists_the_member(self, cluster, monkeypatch):
        monkeypatch.setattr(member_module, "_REBALANCE_RETRY_S", 0.01)
        cluster.broker.refuse(MEMBERS, 1, "no consumer for this group", times=5)
        async with consumer(cluster) as c:
            await until(lambda: shares(c) == [[0, 1]])
            # Else it would read from a slave, which may not have the topic yet.
            assert c._member.instance.routes._suspects == {}

    async def test_rebalances_periodically(self, cluster, monkeypatch):
        monkeypatch.setattr(member_module, "REBALANCE_S", 0.01)
        async with consumer(cluster) as c:
            await until(lambda: shares(c) == [[0, 1]])
            asked = cluster.broker.count(MEMBERS)
            await until(lambda: cluster.broker.count(MEMBERS) > asked + 4)


class TestRevoked:
    async def test_does_not_commit_messages_of_a_revoked_queue(self, cluster):
        for i in range(2):
            cluster.put("T", i, b"%d" % i)
        async with consumer(cluster) as one:
            await begun(one, 2)
            loops = [aiter(one), aiter(one)]
            in_hand = [await anext(loop) for loop in loops]
            assert {m.queue_id for m in in_hand} == {0, 1}
            async with consumer(cluster) as two:
                await until(lambda: sorted(shares(one, two)) == [[0], [1]])
                ((kept,), (lost,)) = shares(one, two)
                assert offset(cluster, lost) in (None, 0)
                two_has = await anext(aiter(two))
                assert two_has.queue_id == lost
                for received, _ in list(one._member.in_progress.values()):
                    one._work.acknowledge(received)
                await one.close()
                assert offset(cluster, kept) == 1
                assert offset(cluster, lost) in (None, 0)
            assert offset(cluster, lost) == 1

    async def test_commits_progress_when_a_queue_is_revoked(self, cluster, monkeypatch):
        monkeypatch.setattr(member_module, "COMMIT_S", 3600)
        cluster.topics["T"] = 4
        for i in range(4):
            cluster.put("T", i, b"x")
        async with consumer(cluster) as one:
            await begun(one, 4)
            loop = aiter(one)
            for _ in range(4):
                await anext(loop)
            task = asyncio.create_task(anext(loop))
            await asyncio.sleep(0)
            async with consumer(cluster) as two:
                await until(lambda: sorted(shares(one, two)) == [[0, 1], [2, 3]])
                (lost,) = shares(two)
                await until(lambda: [offset(cluster, i) for i in lost] == [1, 1])
            task.cancel()

    async def test_does_not_deliver_messages_of_a_revoked_queue(self, cluster):
        for i in range(20):
            cluster.put("T", i % 2, b"%d" % i)
        async with consumer(cluster) as one:
            await until(lambda: len(one._member.ready.messages) == 20)
            async with consumer(cluster) as two:
                await until(lambda: sorted(shares(one, two)) == [[0], [1]])
                ((kept,), _) = shares(one, two)
                loop = aiter(one)
                got = [await anext(loop) for _ in range(10)]
                assert {m.queue_id for m in got} == {kept}
                assert not one._member.ready.messages or one._member.ready.take() is None

    async def test_does_not_send_back_a_message_of_a_revoked_queue(self, cluster):
        cluster.put("T", 0, b"x")
        async with consumer(cluster) as c:
            loop = aiter(c)
            await anext(loop)
            for a in c._member.assignments.values():
                a.revoke()
            ((received, _),) = c._member.in_progress.values()
            await c._settlement.failed(received)
        assert cluster.broker.count(BACK) == 0


class TestOffsets:
    async def test_new_member_continues_at_the_committed_offset(self, cluster):
        for i in range(10):
            cluster.put("T", 0, b"%d" % i)
        async with consumer(cluster) as c:
            loop = aiter(c)
            first = [(await anext(loop)).body for _ in range(5)][:4]  # the last one comes again
        async with consumer(cluster) as c:
            loop = aiter(c)
            second = [(await anext(loop)).body for _ in range(6)]
        assert first + second == [b"%d" % i for i in range(10)]

    async def test_commits_each_offset_once(self, cluster, monkeypatch):
        monkeypatch.setattr(member_module, "COMMIT_S", 0.01)
        async with consumer(cluster) as c:
            await begun(c, 2)
            await until(lambda: cluster.broker.count(COMMIT) >= 2)
            told = cluster.broker.count(COMMIT)
            cluster.put("T", 0, b"x")
            async for _ in c:
                break
            await until(lambda: offset(cluster) == 1)
            await until(lambda: cluster.broker.count(COMMIT) > told)
            sent = cluster.broker.requests(COMMIT)
        per_queue = [(s.ext["topic"], s.ext["queueId"], s.ext["commitOffset"]) for s in sent]
        assert per_queue.count(("T", "0", "1")) <= 2

    async def test_repeats_a_commit_that_the_broker_has_not_stored(self, cluster, monkeypatch):
        monkeypatch.setattr(member_module, "COMMIT_S", 0.01)
        cluster.broker.refuse(COMMIT, ResponseCode.SYSTEM_ERROR, "not stored")
        async with consumer(cluster) as c:
            await begun(c, 2)
            await until(lambda: cluster.broker.count(COMMIT) >= 10)
            assert {s.ext["commitOffset"] for s in cluster.broker.requests(COMMIT)} == {"0"}

    async def test_a_seek_ends_the_retries_of_a_commit(self, cluster, monkeypatch):
        monkeypatch.setattr(member_module, "COMMIT_S", 0.01)
        monkeypatch.setattr(member_module, "_COMMIT_TIMEOUT_MS", 60_000)
        cluster.topics["T"] = 1
        cluster.put("T", 0, b"old")

        def sent():
            commits = cluster.broker.requests(COMMIT)
            return "".join(s.ext["commitOffset"] for s in commits if s.ext["topic"] == "T")

        async with consumer(cluster) as c:
            await begun(c, 1)
            (queue,) = (q for q in c._member.assignments if q.topic == "T")
            await c._member.seek_queue(queue, 1, 1000)
            cluster.broker.refuse(COMMIT, ResponseCode.SERVICE_NOT_AVAILABLE, "no leader")
            await until(lambda: "11" in sent())
            await c._member.seek_queue(queue, 0, 1000)
            await until(lambda: sent().endswith("000"))
            monkeypatch.setattr(member_module, "_COMMIT_TIMEOUT_MS", 1)
        assert re.fullmatch("0*1+0+", sent())

    async def test_pulls_commit_the_offset(self, cluster, monkeypatch):
        monkeypatch.setattr(member_module, "COMMIT_S", 3600)
        for i in range(40):
            cluster.put("T", 0, b"%d" % i)
        async with consumer(cluster, max_cached_messages=1) as c:
            loop = aiter(c)
            for _ in range(34):
                await anext(loop)
            await until(lambda: (offset(cluster) or 0) >= 32)

    async def test_close_commits_the_final_offset(self, cluster, monkeypatch):
        monkeypatch.setattr(member_module, "COMMIT_S", 3600)
        cluster.put("T", 0, b"x")
        async with consumer(cluster) as c:
            async for _ in c:
                break
        assert offset(cluster) == 1
        assert not cluster.broker.requests(COMMIT)[-1].is_oneway

    async def test_close_without_a_leader_logs_a_warning(self, cluster, monkeypatch, caplog):
        monkeypatch.setattr(member_module, "_COMMIT_TIMEOUT_MS", 100)
        async with consumer(cluster) as c:
            await begun(c, 2)
            await cluster.kill_leader("RaftNode00")
        assert "not committed" in caplog.text

    @pytest.mark.parametrize(
        ("start", "first"),
        [
            ("earliest", b"0"),
            ("latest", b"new"),
            (0, b"0"),
            (datetime.now(UTC) - timedelta(days=1), b"0"),
            (datetime.now(UTC) + timedelta(days=1), b"new"),
            (1 << 45, b"new"),
        ],
        ids=["earliest", "latest", "ms, the beginning", "yesterday", "tomorrow", "ms, far away"],
    )
    async def test_new_group_starts_at_the_configured_position(self, cluster, start, first):
        cluster.topics["T"] = 1
        for i in range(3):
            cluster.put("T", 0, b"%d" % i)
        async with consumer(cluster, start=start) as c:
            await begun(c, 1)
            cluster.put("T", 0, b"new")
            assert (await anext(aiter(c))).body == first

    async def test_latest_includes_messages_sent_after_the_start(self, cluster):
        """Also before queues are assigned, and in a topic that is created later."""
        cluster.put("T", 0, b"old")
        async with consumer(cluster, {"T": "*", "Later": "*"}, start="latest") as c:
            cluster.put("T", 0, b"new")
            cluster.put("Later", 0, b"first")
            cluster.topics["Later"] = 1
            loop = aiter(c)
            assert {(await anext(loop)).body, (await anext(loop)).body} == {b"new", b"first"}

    async def test_committed_offset_overrides_start(self, cluster):
        cluster.topics["T"] = 1
        for i in range(3):
            cluster.put("T", 0, b"%d" % i)
        cluster.group.offsets["cg", "T", 0] = 1
        async with consumer(cluster, start="latest") as c:
            assert (await anext(aiter(c))).body == b"1"

    async def test_start_at_the_end_is_committed_immediately(self, cluster, monkeypatch):
        """If the consumer died before its first commit, a successor would skip messages."""
        monkeypatch.setattr(member_module, "COMMIT_S", 3600)
        cluster.put("T", 0, b"old")
        async with consumer(cluster, start="latest"):
            await until(lambda: offset(cluster) == 1)

    async def test_offset_before_the_oldest_message_continues_at_the_oldest(self, cluster, caplog):
        cluster.topics["T"] = 1
        for i in range(10):
            cluster.put("T", 0, b"%d" % i)
        cluster.group.offsets["cg", "T", 0] = 2
        cluster.group.min_offsets["T", 0] = 7
        async with consumer(cluster) as c:
            assert (await anext(aiter(c))).body == b"7"
        assert "offset 2 does not exist" in caplog.text
        assert offset(cluster) == 8

    async def test_offset_beyond_the_end_continues_at_the_end(self, cluster):
        cluster.topics["T"] = 1
        cluster.group.offsets["cg", "T", 0] = 100
        async with consumer(cluster) as c:
            await until(lambda: offset(cluster) == 0)
            cluster.put("T", 0, b"x")
            assert (await anext(aiter(c))).body == b"x"

    async def test_does_not_commit_messages_pulled_before_a_reset(self, cluster):
        cluster.topics["T"] = 1
        for i in range(40):
            cluster.put("T", 0, b"%d" % i)
        async with consumer(cluster, max_cached_messages=32) as c:
            loop = aiter(c)
            await anext(loop)
            await anext(loop)
            cluster.group.min_offsets["T", 0] = 39
            await until(lambda: any(a.process_queue.next_pull >= 39 for a in assigned(c)))
            assert (await anext(loop)).body == b"39"
            assert [a.process_queue.committable for a in assigned(c)] == [39]


@pytest.mark.parametrize(
    ("has_pulled", "new"),
    [(True, 20), (True, 4), (True, 2), (False, 20)],
    ids=["longer", "ends at the last message", "shorter", "idle consumer"],
)
async def test_skips_nothing_after_a_restore(cluster, has_pulled, new):
    cluster.topics["T"], cluster.broker.max_hold_s = 1, 0.05
    for _ in range(10):
        cluster.put("T", 0, b"old")
    cluster.group.offsets["cg", "T", 0] = 0 if has_pulled else 10
    seen = []
    async with consumer(cluster) as c:
        running = asyncio.create_task(c.run(lambda message: seen.append(message.body)))
        await until(lambda: len(seen) == 10 * has_pulled and offset(cluster) == 10)
        await until(lambda: any(a._continued_ms for a in assigned(c)))
        await cluster.broker.stop()
        stopped_ms = wall_ms()
        await until(lambda: wall_ms() > stopped_ms)
        del cluster.group.records["T", 0][5:]
        cluster.group.offsets["cg", "T", 0] = 5
        for _ in range(new):
            cluster.put("T", 0, b"new")
        await cluster.broker.start()
        await until(lambda: seen.count(b"new") == new)
        await c.close()
        await running
    assert seen.count(b"old") == 10 * has_pulled


async def test_a_restarted_leader_that_is_one_message_behind_is_no_restore(cluster, caplog):
    cluster.topics["T"], records = 1, cluster.group.records["T", 0]
    cluster.put("T", 0, b"old")
    cluster.group.offsets["cg", "T", 0] = 0
    search, seen = RequestCode.SEARCH_OFFSET_BY_TIMESTAMP, []

    def once_elected(connection, command):
        records.append(uncommitted)
        cluster.put("T", 0, b"new")
        return cluster.broker._handlers[search](connection, command)

    async with consumer(cluster) as c:
        running = asyncio.create_task(c.run(lambda message: seen.append(message.body)))
        await until(lambda: seen)
        await cluster.broker.stop()
        uncommitted, cluster.broker.max_hold_s = records.pop(), 0.05
        cluster.broker.hooks[search] = once_elected
        await cluster.broker.start()
        await until(lambda: b"new" in seen)
        await c.close()
        await running
    assert seen == [b"old", b"new"]
    assert "restored" not in caplog.text


def assigned(c):
    return [a for a in c._member.assignments.values() if a.queue.topic == "T"]


class TestPullRequests:
    async def test_pull_request_fields(self, cluster):
        cluster.topics["T"] = 1
        cluster.group.offsets["cg", "T", 0] = 0
        async with consumer(cluster, {"T": "A || B"}) as c:
            await until(lambda: cluster.broker.count(PULL))
            version = c._member.subscriptions["T"].version
        asked = [PullMessageRequest.from_ext(p.ext) for p in cluster.broker.requests(PULL)]
        first = next(p for p in asked if p.topic == "T")
        assert first == PullMessageRequest(
            consumer_group="cg",
            topic="T",
            queue_id=0,
            queue_offset=0,
            max_msg_nums=250,
            sys_flag=7,
            commit_offset=0,
            suspend_timeout_millis=15_000,
            sub_version=version,
            subscription="A || B",
            expression_type="TAG",
        )

    async def test_pulls_from_the_suggested_replica(self, trio):
        trio.topics["T"] = 1
        usual = trio.broker._handlers[PULL]

        async def suggest(connection, command):
            reply = await usual(connection, command)
            reply.ext["suggestWhichBrokerId"] = "2"
            return reply

        trio.broker.hooks[PULL] = suggest
        trio.put("T", 0, b"x")
        async with consumer(trio) as c:
            await anext(aiter(c))
            replica = trio.nodes["RaftNode00"][1]
            await until(lambda: replica.count(PULL))
        # Only pulls from the leader commit offsets.
        assert {p.ext["sysFlag"] for p in replica.requests(PULL)} == {"6"}

    async def test_pulls_from_a_replica_until_there_is_a_new_leader(self, trio):
        trio.topics["T"] = 1
        nodes = trio.nodes["RaftNode00"]
        async with consumer(trio) as c:
            await begun(c, 1)
            await trio.kill_leader("RaftNode00")
            trio.group.append("T", 0, b"x", "", nodes[1].address)
            loop = aiter(c)
            assert (await anext(loop)).body == b"x"
            trio.elect(nodes[1])
            trio.group.append("T", 0, b"y", "", nodes[1].address)
            assert (await anext(loop)).body == b"y"
        assert offset(trio) == 1

    async def test_sends_a_heartbeat_if_the_broker_does_not_know_the_group(self, cluster):
        cluster.broker.refuse(PULL, 24, "the consumer's subscription not exist", times=1)
        async with consumer(cluster) as c:
            cluster.put("T", 0, b"x")
            assert (await anext(aiter(c))).body == b"x"
            await until(lambda: cluster.broker.count(RequestCode.HEART_BEAT) >= 2)

    async def test_logs_a_repeated_error_once(self, cluster, caplog, monkeypatch):
        monkeypatch.setattr(assignment_module, "_MAX_RETRY_PAUSE_S", 0.05)
        cluster.topics["T"] = 1
        cluster.broker.refuse(PULL, 16, "the broker is not readable", times=6)
        async with consumer(cluster) as c:
            cluster.put("T", 0, b"x")
            assert (await anext(aiter(c))).body == b"x"
        said = [r for r in caplog.records if "not readable" in r.message and "topic=T" in r.message]
        assert len(said) <= 1

    async def test_warns_of_a_missing_topic(self, cluster, caplog):
        """Its name may be misspelt: otherwise the program would wait without a word."""
        async with consumer(cluster, {"T": "*", "Ordres": "*"}):
            pass
        warnings = [r.message for r in caplog.records if r.levelno >= logging.WARNING]
        assert warnings == ['Consumer "cg" waits for topic Ordres, which does not exist yet']

    async def test_warns_of_lost_nodes_only_if_no_other_one_answers(self, trio, caplog):
        async with consumer(trio) as c:
            trio.put("T", 0, b"x")
            messages = aiter(c)
            assert (await anext(messages)).body == b"x"
            await trio.kill_leader("RaftNode00")
            nodes = trio.nodes["RaftNode00"]
            trio.elect(nodes[1])
            trio.put("T", 0, b"y")
            assert (await anext(messages)).body == b"y"
            assert [r.message for r in caplog.records if r.levelno >= logging.WARNING] == []
            for node in nodes[1:]:
                await node.stop()
            await until(lambda: "Check that the broker runs" in caplog.text)

    @pytest.mark.traceback("BrokerRefused")
    async def test_raises_a_permanent_refusal_to_the_application(self, cluster):
        cluster.broker.refuse(PULL, 23, "parse the consumer's subscription failed")
        async with consumer(cluster) as c:
            with pytest.raises(BackgroundFailure, match="subscription failed"):
                await anext(aiter(c))

    async def test_delivers_a_body_that_cannot_be_decompressed_as_stored(self, cluster):
        cluster.topics |= {"T": 1, "Other": 1}
        for body, sys_flag in ((b"one", 0), (b"not compressed", 1), (b"three", 0)):
            cluster.group.append("T", 0, body, "", cluster.broker.address, sys_flag=sys_flag)
        cluster.put("Other", 0, b"other")
        got = {}
        async with consumer(cluster, {"T": "*", "Other": "*"}) as c:
            async for message in c:
                got[message.body] = message.unpack_error
                if len(got) == 4:
                    break
        assert "is damaged" in got.pop(b"not compressed")
        assert got == {b"one": "", b"three": "", b"other": ""}

    @pytest.mark.traceback("RecordError")
    async def test_undecodable_message_raises_to_the_application(self, cluster):
        """Skipping the message would lose it."""
        ext = {
            "suggestWhichBrokerId": "0",
            "nextBeginOffset": "1",
            "minOffset": "0",
            "maxOffset": "1",
        }
        cluster.broker.hooks[PULL] = lambda _c, _r: response(0, ext=ext, body=b"\0" * 200)
        async with consumer(cluster) as c:
            with pytest.raises(BackgroundFailure, match="cannot be decoded"):
                await anext(aiter(c))


class TestInvalidReplies:
    async def test_retries_after_unreadable_replies(self, cluster):
        """A single unreadable reply must not stop a consumer."""
        cluster.put("T", 0, b"x")
        bad = {PULL: 2, RequestCode.QUERY_CONSUMER_OFFSET: 2}

        def spoil(code):
            usual = cluster.broker._handlers[code]

            async def answer(connection, command):
                bad[code] -= 1
                if bad[code] >= 0:
                    return response(0, ext={"offset": "many", "minOffset": "0"})
                reply = usual(connection, command)
                return await reply if asyncio.iscoroutine(reply) else reply

            cluster.broker.hooks[code] = answer

        for code in bad:
            spoil(code)
        async with consumer(cluster, start="earliest") as c:
            assert (await anext(aiter(c))).body == b"x"

    @pytest.mark.parametrize("code", [19, 20, 21])
    async def test_pauses_after_immediate_empty_replies(self, cluster, code):
        ext = {
            "suggestWhichBrokerId": "0",
            "nextBeginOffset": "0",
            "minOffset": "0",
            "maxOffset": "0",
        }
        cluster.topics["T"] = 1
        cluster.broker.hooks[PULL] = lambda _c, _r: response(code, ext=ext)
        loop = asyncio.get_running_loop()
        async with consumer(cluster):
            await until(lambda: cluster.broker.count(PULL), what="the first pull")
            begin_s, before = loop.time(), cluster.broker.count(PULL)
            await until(lambda: loop.time() - begin_s > 0.3, what="some time")
            # Two queues, one of them in the retry topic; a reply takes far less than 1 ms.
            most = 2 + 2 * 2 * (loop.time() - begin_s) / assignment_module._FAST_REPLY_PAUSE_S
            assert cluster.broker.count(PULL) - before <= most


class TestSendBack:
    async def test_send_back_follows_a_new_leader(self, trio):
        trio.topics["T"] = 1
        trio.put("T", 0, b"x")
        nodes = trio.nodes["RaftNode00"]
        failed = asyncio.Event()

        async def handler(message):
            if message.reconsume_times == 0:
                await trio.kill_leader("RaftNode00")
                failed.set()
                raise ValueError
            done.set()

        done = asyncio.Event()
        async with consumer(trio, timeout=10) as c:
            task = asyncio.create_task(c.run(handler))
            await failed.wait()
            trio.elect(nodes[2])
            await done.wait()
            await c.close()
            await task
        assert nodes[2].count(BACK) == 1

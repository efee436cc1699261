"""The table "Permissions" of docs/security.md: each task works with its rights, and needs each."""

import asyncio
import re
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from itertools import count
from pathlib import Path
from unittest.mock import patch

import pytest
import pytest_asyncio

from ledgermq import (
    Admin,
    AdminError,
    BrokerRefused,
    Consumer,
    Producer,
    Reader,
    Reject,
    Rule,
    SimpleConsumer,
    TransactionProducer,
    testing,
)
from ledgermq.admin.commands import fenced_store
from ledgermq.admin.mqadmin import cli
from ledgermq.broker.app import BrokerApp
from ledgermq.client.admin.groups import group_settings
from ledgermq.remoting.command import RemotingCommand
from ledgermq.remoting.message import PropertyName
from tests.support import until
from tests.support.brokers import CLUSTER, GROUP, Brokers, crash
from tests.support.requests import send_request, topic_request
from tests.support.users import ROOT, WITH_USERS

from .conftest import run_command

pytestmark = pytest.mark.asyncio(loop_scope="module")

PAGE = Path(__file__).parents[3] / "docs" / "security.md"
TABLE = PAGE.read_text().partition("| Task | A Normal user needs |\n|---|---|\n")[2]
ROWS = {
    re.split("[:;]", task.strip())[0]: re.findall(r"`(\w+) (\w+:\S+)`", rights)
    for _, task, rights, _ in (line.split("|") for line in TABLE.partition("\n\n")[0].splitlines())
}
SUPER = {"access_key": ROOT.access_key, "secret_key": ROOT.secret_key}
NUMBERS = count()


class Trial:
    """A user with a topic and a consumer group of its own, one message and one dead letter."""

    def __init__(
        self,
        name_server: str,
        root: Admin,
        broker_groups: dict[str, Brokers],
        monkeypatch: pytest.MonkeyPatch,
    ) -> None:
        number = next(NUMBERS)
        self.topic, self.group, self.user = f"T{number}", f"G{number}", f"u{number}"
        self.keys = {"nameserver": name_server, "access_key": self.user, "secret_key": "p"}
        self.name_server, self.root, self.broker_groups = name_server, root, broker_groups
        self.admin = Admin(**self.keys)
        monkeypatch.setenv("LEDGERMQ_ACCESS_KEY", self.user)
        monkeypatch.setenv("LEDGERMQ_SECRET_KEY", "p")

    async def set_up(self, rights: list[tuple[str, str]], *, with_dead_letter: bool) -> None:
        await self.root.create_user(self.user, "p")
        names = {"T": self.topic, "G": self.group, "C": CLUSTER}
        actions: dict[str, list[str]] = {}
        for action, resource in rights:
            named = re.sub(r"\b[TGC]$", lambda letter: names[letter[0]], resource)
            actions.setdefault(named, []).append(action)
        if actions:
            await self.root.set_rules(self.user, [Rule(*row) for row in actions.items()])
        await self.root.create_topic(self.topic, queues=1)
        await self.root.create_group(self.group)
        async with Producer("root", self.name_server, **SUPER) as producer:
            self.sent = await producer.send(self.topic, "one", key="k")
        if with_dead_letter:
            await self.reject_one(SUPER | {"nameserver": self.name_server})

    async def reject_one(self, keys: dict[str, str]) -> None:
        async def reject(_message) -> None:
            raise Reject

        async with Consumer(
            self.group, self.topic, start="earliest", ordered=True, **keys
        ) as consumer:
            running = asyncio.create_task(consumer.run(reject))
            await until(lambda: self.root.dead_letters(self.group))
        await running

    async def run(self, *lines: str) -> None:
        for line in lines:
            words = line.format(t=self.topic, g=self.group, c=CLUSTER).split()
            result = await run_command(cli, *words, "-n", self.name_server)
            if result.code:
                raise AdminError(result.err + result.out, "")


async def send(t: Trial) -> None:
    async with Producer("shop", **t.keys) as producer:
        await producer.send(t.topic, "one", key="k")
        await producer.send_batch(t.topic, ["two", "three"])
        await producer.recall(await producer.send(t.topic, "later", delay=3600))
    async with (
        TransactionProducer("shop", check=lambda _: None, **t.keys) as producer,
        producer.begin(t.topic, "half"),
    ):
        pass


async def consume(t: Trial) -> None:
    for ordered in (False, True):
        options = {"start": "earliest", "ordered": ordered, **t.keys}
        async with SimpleConsumer(t.group, t.topic, **options) as popping:
            (message,) = await until(popping.receive)
            await popping.ack(message)
        await t.root.delete_group(t.group)
    await t.reject_one(t.keys)


async def read(t: Trial) -> None:
    async with Reader(**t.keys) as reader:
        assert (await reader.read(t.sent.queue, 0)).messages
    await t.run("consumeMessage -t {t}", "printMsg -t {t}")


async def find(t: Trial) -> None:
    assert sum((await t.admin.offsets(t.topic)).values()) == 1
    by_id = f"queryMsgById -i {t.sent.offset_msg_id}"
    await t.run("queryMsgByKey -t {t} -k k", by_id, "topicStatus -t {t}")


async def redeliver(t: Trial) -> None:
    await t.admin.redeliver(await t.root.dead_letters(t.group))


async def replay(t: Trial) -> None:
    assert await t.admin.replay_dead_letters(t.group) == 1


async def redeliver_popped(t: Trial) -> None:
    (letter,) = await t.root.dead_letters(t.group)
    letter.message.properties[PropertyName.FIRST_POP_TIME] = "1"
    await t.admin.redeliver(letter)


async def change_topic(t: Trial) -> None:
    await t.root.delete_topic(t.topic)
    await t.admin.create_topic(t.topic, priorities=3)
    await t.root.delete_topic(t.topic)
    await t.run("updateTopic -c {c} -t {t}", "updateTopicPerm -c {c} -t {t} -p 4")


async def watch_group(t: Trial) -> None:
    await asyncio.gather(t.admin.members(t.group), t.admin.lag(t.group))


async def change_group(t: Trial) -> None:
    await t.admin.create_group(t.group, max_retries=3)
    await t.root.delete_group(t.group)
    await t.run("updateSubGroup -c {c} -g {g}")
    settings = await group_settings(t.root._session, t.group)
    assert not settings.consume_broadcast_enable, "the default of a new group"


async def read_cluster(t: Trial) -> None:
    await t.admin.users()
    check = "checkAcl -c {c} -s User:root -r Topic:a -a Pub -i ::1"
    await t.run("listAcl -c {c}", "getBrokerConfig -c {c}", "brokerStatus -c {c}", check)


async def change_cluster(t: Trial) -> None:
    await t.admin.create_user(f"by-{t.user}", "p")
    rule = f"-c {{c}} -s User:by-{t.user} -r Topic:a -d Allow -a"
    await t.run(f"createAcl {rule} Pub -i 10.0.0.7", f"updateAcl {rule} Sub")
    assert await t.root.rules(f"by-{t.user}") == [Rule("Topic:a", ["Sub"], "Allow", ["10.0.0.7"])]
    await t.run("deleteExpiredCommitLog -c {c}", "confirmLoss -c {c}")


async def fenced_messages(t: Trial, options: str = "") -> None:
    """Run the command on a store that shares a message and a retry, and has a further message."""
    group = t.broker_groups[t.sent.queue.broker_name]

    async def store(app: BrokerApp, *commands: RemotingCommand) -> None:
        await until(lambda: app.node.ready)
        for command in commands:
            ROOT.sign(command)
            assert (await group.ask(app, command)).code == 0

    retries = f"%RETRY%{t.group}"
    await store(await group.leader(), topic_request(retries, 1), send_request(retries, b"again", 0))
    former = await group.copy(suffix=t.user, namesrv_addr=())
    await store(former, send_request(t.topic, b"lost", 0))
    await crash(former)
    with patch.object(fenced_store, "_group_config", return_value=former.config):
        await t.run(f"fencedMessages {options}")
    assert sum((await t.root.offsets(t.topic)).values()) == (2 if options else 1)


TASKS = {
    "send": send,
    "consume": consume,
    "read without a consumer group": read,
    "find messages and offsets": find,
    "list dead letters": lambda t: t.admin.dead_letters(t.group),
    "redeliver dead letters": redeliver,
    "replay dead letters": replay,
    "redeliver dead letters of pops": redeliver_popped,
    "read a topic's settings": lambda t: t.admin.settings(t.topic),
    "create or change a topic": change_topic,
    "delete a topic": lambda t: t.admin.delete_topic(t.topic),
    "read a consumer group's members and lag": watch_group,
    "create or change a consumer group": change_group,
    "delete a consumer group": lambda t: t.admin.delete_group(t.group),
    "reset offsets": lambda t: t.admin.reset(t.group, t.topic, "earliest"),
    "let a topic wait for no first consumer group": lambda t: t.admin.mark_topic_read(t.topic),
    "list the messages of a fenced store": fenced_messages,
    "resend the messages of a fenced store": lambda t: fenced_messages(t, "--resend"),
    "list consumer groups": lambda t: t.admin.groups(),
    "read users, rules, configuration and statistics": read_cluster,
    "change users, rules or configuration": change_cluster,
}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def site(
    tmp_path_factory: pytest.TempPathFactory,
) -> AsyncIterator[tuple[str, Admin, dict[str, Brokers]]]:
    """Two broker groups, because topics of several need more requests."""
    folder = tmp_path_factory.mktemp("rights")
    async with AsyncExitStack() as stack:
        a = await stack.enter_async_context(Brokers(folder / "a", name_servers=1, **WITH_USERS))
        name_server = await a.name_server()
        place = {"namesrv_addr": (name_server,), "broker_name": "B", "dleger_group": "B"}
        b = await stack.enter_async_context(Brokers(folder / "b", **place, **WITH_USERS))
        table = a.name_servers[0].server.table
        await until(lambda: all(group.apps["n0"].metadata.users for group in (a, b)))
        await until(lambda: len(table.cluster_info().broker_addr_table) == 2)
        root = await stack.enter_async_context(Admin(name_server, **SUPER))
        yield name_server, root, {GROUP: a, "B": b}


async def attempt(site, monkeypatch, task: str, rights: list[tuple[str, str]]) -> None:
    trial = Trial(*site, monkeypatch)
    await trial.set_up(rights, with_dead_letter="dead" in task)
    async with trial.admin:
        await TASKS[task](trial)


@pytest.mark.parametrize(
    "task",
    [
        pytest.param(task, marks=[pytest.mark.thorough] if "fenced" in task else [])
        for task in sorted(ROWS.keys() | TASKS.keys())
    ],
)
async def test_documented_rights_are_enough(site, monkeypatch, task: str) -> None:
    await attempt(site, monkeypatch, task, ROWS[task])


@pytest.mark.thorough
@pytest.mark.parametrize(("task", "right"), [(t, r) for t, rights in ROWS.items() for r in rights])
async def test_each_documented_right_is_needed(site, monkeypatch, task: str, right) -> None:
    with pytest.raises((AdminError, BrokerRefused), match=f"It needs [a-zA-Z ]*{right[0]}"):
        await attempt(site, monkeypatch, task, [other for other in ROWS[task] if other != right])


@pytest.mark.parametrize(
    ("task", "line"),
    [
        ("reset offsets", "skipAccumulatedMessage -g {g} -t {t}"),
        ("delete a topic", "deleteTopic -c {c} -t {t}"),
        ("delete a consumer group", "deleteSubGroup -c {c} -g {g} -r true"),
    ],
)
async def test_a_preview_without_rights_stops_no_command(site, monkeypatch, task, line) -> None:
    trial = Trial(*site, monkeypatch)
    await trial.set_up(ROWS[task], with_dead_letter=False)
    words = line.format(t=trial.topic, g=trial.group, c=CLUSTER).split()

    result = await run_command(cli, *words, "-n", trial.name_server)

    assert result.code == 0, result.err
    assert re.search("unread messages is not known: .*It needs .*Get", result.err)


async def test_drain_uses_the_keys_of_its_consumer(site, monkeypatch) -> None:
    trial = Trial(*site, monkeypatch)
    await trial.set_up([], with_dead_letter=False)
    consumer = Consumer(trial.group, trial.topic, trial.name_server, start="earliest", **SUPER)
    assert (await testing.drain(consumer, bool, timeout=10)).acknowledged == 1


async def test_drain_fails_at_once_without_the_right_to_read_the_lag(site, monkeypatch) -> None:
    trial = Trial(*site, monkeypatch)
    await trial.set_up(ROWS["consume"], with_dead_letter=False)
    consumer = SimpleConsumer(trial.group, trial.topic, start="earliest", **trial.keys)
    with pytest.raises(testing.TrialError, match=r"that was refused: .*It needs Get"):
        await testing.drain(consumer, bool, timeout=3600)


async def test_a_replay_for_pops_works_with_the_rights_of_both_rows(site, monkeypatch) -> None:
    trial = Trial(*site, monkeypatch)
    rights = {*ROWS["replay dead letters"], *ROWS["redeliver dead letters of pops"]}
    await trial.set_up(sorted(rights), with_dead_letter=False)
    consumer = SimpleConsumer(
        trial.group, trial.topic, trial.name_server, start="earliest", **SUPER
    )
    await testing.drain(consumer, lambda _: Reject())
    await until(lambda: trial.root.dead_letters(trial.group))
    async with trial.admin:
        await replay(trial)

"""An endpoint in front of brokers in this process, called without a network in between.

async with Endpoint(tmp_path) as endpoint:
    answer = await endpoint.ask("QueryRoute", topic={"name": "T"})
"""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from copy import copy
from typing import Self
from unittest.mock import patch

from ledgermq.base.clock import mono_ms
from ledgermq.base.errors import LedgerMQError
from ledgermq.proxy.app import ProxyApp
from ledgermq.proxy.config import ProxyConfig
from ledgermq.proxy.schema import pb, set_ms
from ledgermq.remoting.bodies.group import SubscriptionGroupConfig
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from tests.support import until
from tests.support.brokers import CLUSTER, GROUP, HOST, Brokers
from tests.support.requests import topic_request

PREFIX = "/apache.rocketmq.v2.MessagingService/"


def library(name: str) -> dict[str, str]:
    """Return the headers of a client library such as "JAVA 5.0.7"."""
    return dict(zip(("x-mq-language", "x-mq-client-version"), name.split(), strict=True))


class FakeCall:
    """A call whose client sends `messages` and keeps the stream open if `stays`."""

    confirms, is_crowded = True, False

    def __init__(self, name, *messages, client="c1", stays=False, headers=None, timeout_ms=10_000):
        self.path = PREFIX + name
        self.headers = {"x-mq-client-id": client, **library("PYTHON 5.1.2"), **(headers or {})}
        self.remote = f"{HOST}:1"
        self.deadline_ms = mono_ms() + timeout_ms
        self.answers = asyncio.Queue()
        self._messages = asyncio.Queue()
        self._stays = stays
        self.unconfirmed = []
        self.is_long_lived, self.on_cancel, self.task = False, None, None
        self.ended = asyncio.Event()
        for each in messages:
            self.say(each)

    def say(self, message):
        self._messages.put_nowait(message.SerializeToString())

    async def command(self):
        """The next message to the client on a Telemetry stream."""
        return pb.TelemetryCommand.FromString(await self.answers.get())

    def on_request(self, handler):
        handler(self._messages.get_nowait())

    def run(self, work):
        self.task = asyncio.ensure_future(work())

    def finish(self, messages=()):
        for each in messages:
            self.send(each)
        self.ended.set()

    def cancel(self):
        if self.on_cancel:
            self.on_cancel()
        if self.task:
            self.task.cancel()

    async def receive(self):
        return None if self._messages.empty() and not self._stays else await self._messages.get()

    def send(self, data):
        self.answers.put_nowait(data)

    def confirm(self, on_received):
        self.unconfirmed.append(on_received)
        if self.confirms:
            on_received()

    async def drain(self):
        pass


class Endpoint:
    """An endpoint and a group; `more` are keywords of `Brokers`, `config` fields of ProxyConfig."""

    def __init__(self, folder, *, config=None, **more):
        self.group = Brokers(folder, name_servers=1, **more)
        self._first_topic = "TBW102" if more.get("auto_create_topic_enable", True) else CLUSTER
        self._config = {"min_invisible_time_mills_for_recv": 100} | (config or {})

    async def __aenter__(self):
        await self.group.__aenter__()
        server = self.group.name_servers[0]
        await until(lambda: server.server.table.route(self._first_topic), what="the registration")
        await self._start_app()
        return self

    async def _start_app(self):
        address = f"{HOST}:{self.group.name_servers[0].port}"
        self.app = ProxyApp(
            ProxyConfig(
                grpc_server_port=0, bind_address=HOST, namesrv_addr=address,
                rocketmq_cluster_name=CLUSTER, **self._config,
            )
        )  # fmt: skip
        await self.app.start()

    @asynccontextmanager
    async def other_proxy(self) -> AsyncIterator[Self]:
        """A further endpoint in front of the same brokers; it stops after the block."""
        other = copy(self)
        await other._start_app()
        try:
            yield other
        finally:
            await other.app.stop()

    async def __aexit__(self, *_):
        await self.app.stop()
        await self.group.__aexit__()

    async def serve(self, call):
        """Wait for the end of a call; cancelling this cancels the call."""
        self.app._service.serve(call)
        try:
            await call.ended.wait()
        except asyncio.CancelledError:
            call.cancel()
            raise

    async def create(
        self, topic, kind="NORMAL", *, queues=1, ordered=False, retries=16, policy=None, at=None
    ):
        """Create a topic, and a group "G" and its name; `at`: see `other_group`."""
        leader = await (at or self.group).leader()
        command = topic_request(topic, queues)
        command.ext["attributes"] = f"+message.type={kind}"
        settings = SubscriptionGroupConfig(
            group_name=f"G{topic}",
            consume_message_orderly=ordered,
            retry_max_times=retries,
            group_retry_policy=policy,
        )
        group = request(RequestCode.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, body=settings.encode())
        for each in (command, group):
            reply = await self.group.ask(leader, each)
            assert reply.code == 0, reply.remark
        # Until the name server has the topic, the endpoint takes it for a missing one.
        await until(lambda: self.lists(topic, leader.config.broker_name))

    def lists(self, topic, broker_name):
        """Whether the route of a topic has a broker group."""
        route = self.group.name_servers[0].server.table.route(topic)
        return route and any(queues.broker_name == broker_name for queues in route.queue_datas)

    @asynccontextmanager
    async def other_group(self, name) -> AsyncIterator[Brokers]:
        """A further broker group of the cluster."""
        servers = (f"{HOST}:{self.group.name_servers[0].port}",)
        async with Brokers(self.group.folder / name, broker_name=name, namesrv_addr=servers) as new:
            await until(lambda: self.lists(CLUSTER, name), what="the registration")
            yield new

    @contextmanager
    def unreachable(self, group, *, hangs=False) -> Iterator[None]:
        """The endpoint cannot read settings from a broker group, which stays in the routes."""
        instance = self.app._metadata._upstream.instance
        send = instance.request

        async def refuse(address, *more):
            if address == group.apps["n0"].config.address:
                if hangs:
                    await asyncio.Event().wait()
                raise LedgerMQError("unreachable")
            return await send(address, *more)

        with patch.object(instance, "request", refuse):
            yield

    async def ask_all(self, name, *, client="c1", headers=None, timeout_ms=10_000, **fields):
        """The answers to a call whose request has these fields."""
        message = getattr(pb, f"{name}Request")(**fields)
        call = FakeCall(name, message, client=client, headers=headers, timeout_ms=timeout_ms)
        await self.serve(call)
        kind = getattr(pb, f"{name}Response")
        return [kind.FromString(call.answers.get_nowait()) for _ in range(call.answers.qsize())]

    async def ask(self, name, **fields):
        (answer,) = await self.ask_all(name, **fields)
        return answer

    async def send(self, topic, body=b"x", *, kind=1, **system):
        """Send a message; returns the entry of the answer."""
        answer = await self.ask("SendMessage", messages=[message(topic, body, kind=kind, **system)])
        assert answer.status.code == 20000, answer.status
        return answer.entries[0]

    async def receive(self, topic, *, invisible_ms=60_000, wait_ms=3000, broker=GROUP, **more):
        """Receive messages as the group G and the topic's name."""
        fields = {
            "group": {"name": f"G{topic}"},
            "message_queue": {"topic": {"name": topic}, "id": 0, "broker": {"name": broker}},
            "batch_size": 32,
            "invisible_duration": {
                "seconds": invisible_ms // 1000,
                "nanos": invisible_ms % 1000 * 1_000_000,
            },
            "long_polling_timeout": {"seconds": wait_ms // 1000},
        }
        answers = await self.ask_all("ReceiveMessage", **{**fields, **more})
        assert answers[0].status.code in {20000, 40401}, answers[0].status
        return [answer.message for answer in answers if answer.HasField("message")]

    async def about(self, name, topic, received, **more):
        """Ask something about a received message; returns the answer."""
        fields = {"group": {"name": f"G{topic}"}, "topic": {"name": topic}, **more}
        handle = {"receipt_handle": received.system_properties.receipt_handle}
        if name == "AckMessage":
            return await self.ask(name, entries=[handle], **fields)
        return await self.ask(name, **handle, **fields)

    @contextmanager
    def telemetry(self, settings, **more) -> Iterator[FakeCall]:
        """A stream of a client that sends its settings."""
        call = FakeCall("Telemetry", pb.TelemetryCommand(settings=settings), stays=True, **more)
        task = asyncio.ensure_future(self.serve(call))
        try:
            yield call
        finally:
            task.cancel()


def message(topic, body=b"x", *, kind=1, due_ms=0, properties=None, **system):
    """A message as clients send it."""
    result = pb.Message(topic={"name": topic}, body=body)
    for name, value in (properties or {}).items():
        result.user_properties.add(key=name, value=value)
    fields = {"message_id": f"id-{body.decode(errors='replace')}", "message_type": kind, **system}
    result.system_properties.MergeFrom(pb.SystemProperties(**fields))
    if due_ms:
        set_ms(result.system_properties.delivery_timestamp, due_ms)
    return result

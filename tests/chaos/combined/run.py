"""One run: a seed draws operations; after each, loss, order, access and progress are checked."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Collection
from contextlib import asynccontextmanager, nullcontext
from dataclasses import replace
from pathlib import Path
from random import Random

from ledgermq.base.clock import wall_ms
from ledgermq.remoting.codes import ResponseCode
from tests.chaos import grpc_load
from tests.chaos.grpc_field import FAULTS, Setup
from tests.chaos.grpc_load import AT, CREATE_GROUPS, ROUTES_S, GrpcLoad
from tests.support.requests import send_request
from tests.support.users import ROOT

from .load import TOPIC, Load
from .site import Site, ViolationError, eventually
from .users import Users

_MAX_GROUPS = 3


class Run:
    """The operations of one seed; each leaves all groups running.

    With `grpc` the run also has gRPC clients, and a fault of theirs follows each operation.
    """

    def __init__(
        self, seed: int, folder: Path, report: Callable[[str], None], *, grpc: bool = False
    ) -> None:
        self._rng = Random(seed)
        self._report = report
        self._site = Site(folder, has_links=grpc)
        self._setup = replace(Setup.of(seed), has_users=True) if grpc else None
        self._grpc: GrpcLoad | None = None
        self._users = Users(self._site, self._rng)
        self._load = Load(self._site.servers.name_server, "app", "app-password")
        self._restored: set[str] = set()

    async def run(self, steps: int, without: Collection[str] = ()) -> None:
        """Run operations other than those named; raise ViolationError at a broken promise."""
        names = [name for name in OPERATIONS if name not in without]
        plan = self._rng.sample(names * (steps // len(names) + 1), steps)
        try:
            await self._set_up()
            async with self._load.running():
                await self._load.wait_for_sends()
                for name in plan:
                    with self._grpc.outage(ROUTES_S) if self._grpc else nullcontext():
                        await self._step(name)
                    if self._grpc:
                        await asyncio.to_thread(self._disturb, self._grpc)
                await self._load.drain()
        finally:
            self._site.stop()
        more = f", and {len(self._grpc.history.due)} of {self._setup}" if self._grpc else ""
        self._report(f"{len(self._load.acked)} messages arrived in order{more}")

    async def _set_up(self) -> None:
        site = self._site
        await asyncio.to_thread(site.servers.start)
        await site.add_group(3)
        await site.add_group(1)
        await site.mqadmin(f"createUser {AT} -u app -p app-password")
        await site.mqadmin(f"createAcl {AT} -s User:app -r Topic:*,Group:* -a Pub,Sub -d Allow")
        await self._users.create()
        await self._create_topic()
        if self._setup:
            self._grpc = await site.add_grpc(self._setup)
            for line in CREATE_GROUPS:
                await site.mqadmin(line)
            await asyncio.to_thread(self._grpc.start)

    def _disturb(self, load: GrpcLoad) -> None:
        self._report(name := self._rng.choice(list(FAULTS)))
        load.wait_for_sends()
        load.suffer(name, self._rng.uniform(0.5, 2.5))

    @asynccontextmanager
    async def _drained(self) -> AsyncIterator[None]:
        """Let all consumers have all messages, and send none, while the block runs."""
        async with self._load.without_sends():
            await self._load.drain()
            if self._grpc:
                await asyncio.to_thread(self._grpc.pause)
                await asyncio.to_thread(self._grpc.check)
            yield
            if self._grpc:
                self._grpc.resume()

    async def _create_topic(self) -> None:
        where = self._rng.choice([AT, AT, f"-b {self._group()}"])
        queues = self._rng.randint(2, 4)
        await self._site.mqadmin(f"updateTopic {where} -t {TOPIC} -r {queues} -w {queues}")

    async def _step(self, name: str) -> None:
        has_backlog, lacks_server = self._rng.random() < 0.5, self._rng.random() < 0.25
        self._report(
            name + ", with a backlog" * has_backlog + ", without a name server" * lacks_server
        )
        if has_backlog:
            await self._load.stop_consumer()
            await self._load.wait_for_sends()
        if lacks_server:
            self._site.servers.kill9(self._rng.choice(self._site.servers.name_servers))
        await OPERATIONS[name](self)
        await self._site.start_name_servers()
        await self._load.wait_for_sends()
        await self._users.check()
        if self._rng.random() < 0.7:
            await self._load.drain()

    def _group(self, other_than: Collection[str] = ()) -> str:
        return self._rng.choice([name for name in self._site.groups if name not in other_than])

    # --- operations ---------------------------------------------------------------------------

    async def spread(self) -> None:
        if len(self._site.groups) < _MAX_GROUPS and self._rng.random() < 0.5:
            await self._site.add_group(1)
        groups = self._rng.sample(
            list(self._site.groups), self._rng.randint(1, len(self._site.groups))
        )
        queues = self._rng.randint(1, 5)
        where = f"-b {','.join(groups)} -w {queues}"
        for topic in (TOPIC, grpc_load.TOPIC) if self._grpc else (TOPIC,):
            await self._site.mqadmin(f"spreadTopic -t {topic} {where} --yes")

    async def retire(self) -> None:
        site, name = self._site, self._group()
        if len(site.groups) < _MAX_GROUPS:
            await site.add_group(self._rng.choice([1, 3]))
        self._load.start_consumer()
        await site.mqadmin(f"retireGroup -b {name} --yes")
        reply = site.ask(name, ROOT, send_request(TOPIC, b"late 0"))
        if reply and reply.code == ResponseCode.SUCCESS:
            raise ViolationError("loss", f"{name} acknowledges a send after 'may stop'")
        await asyncio.to_thread(site.groups.pop(name).stop)

    async def restore(self) -> None:
        """Roll a group back over messages that the running consumer has finished."""
        site, load = self._site, self._load
        if not site.groups.keys() - self._restored:
            return
        self._restored.add(name := self._group(self._restored))
        await asyncio.sleep(2)  # a new group's archive needs its first upload
        until_ms = wall_ms()
        await self._users.change()
        await load.wait_for_sends()
        async with self._drained():
            await site.restore(name, until_ms)

    async def replace_member(self) -> None:
        site = self._site
        name = max(site.groups, key=lambda one: len(site.groups[one].nodes))
        group = site.groups[name]
        old = self._rng.choice(group.nodes)
        if len(group.nodes) > 1 and self._rng.random() < 0.5:
            group.kill9(old)
        new, peer = group.add(f"n{max(int(node.name[1:]) for node in group.nodes) + 1}")
        site.link(new)
        line = f"replacePeer -b {name} -i {old.name} -p {peer} --yes"
        # A group of one has two voters for a moment, so its node needs the longer dLegerPeers.
        advice = "restart one node at a time" if len(group.nodes) == 2 else None
        output = await site.mqadmin(line, may_refuse=advice)
        if advice and advice in output:
            await asyncio.to_thread(group.terminate, old)
            await site.start(name)
            await site.mqadmin(line)
        group.remove(old)
        await site.registered()

    async def change_user(self) -> None:
        await self._users.change()

    async def recreate_topic(self) -> None:
        async with self._drained():
            await self._site.mqadmin(f"deleteTopic {AT} -t {TOPIC} --yes")
            await self._create_topic()
            if self._grpc:
                await self._site.mqadmin(f"deleteTopic {AT} -t {grpc_load.TOPIC} --yes")
                await self._site.mqadmin(grpc_load.CREATE_TOPIC)

    async def restore_topic(self) -> None:
        """Delete the topic with its backlog, and restore it while delays and commits arrive."""
        site, load = self._site, self._load
        line = f"restoreTopic -t {TOPIC} {site.generations()}" + self._rng.choice(
            ["", " --offsets"]
        )
        await load.wait_for_sends()
        holders = await asyncio.to_thread(site.groups_with, TOPIC)

        async def restore() -> None:
            if "running consumer" in await site.mqadmin(line, may_refuse="running consumer"):
                await load.stop_consumer()
                await site.mqadmin(line)

        async with load.without_sends(), load.waiting_messages() as topic_is_back:
            await site.mqadmin(f"deleteTopic {AT} -t {TOPIC} --yes")
            restoring = asyncio.create_task(restore())
            try:
                await eventually(
                    "progress", lambda: not restoring.done() and holders - site.groups_with(TOPIC)
                )
                await topic_is_back()
            finally:
                await restoring
        await load.drain()  # the next deletion would drop the delayed messages that still wait

    async def stop_group(self) -> None:
        """Change users while a whole group is down; the consumer reads the others meanwhile."""
        site, name = self._site, self._group()
        await asyncio.to_thread(site.groups[name].stop, self._rng.choice([0, 10]))
        await site.registered()
        await asyncio.sleep(3)  # producers and brokers notice it
        output = await self._users.change()
        self._load.start_consumer()
        await asyncio.sleep(2)
        await site.start(name)
        await self._users.check()
        if name not in output:
            raise ViolationError("access", f"{name} was down, and the command says: {output}")

    async def kill_leader(self) -> None:
        name = self._group()
        self._site.groups[name].kill9(self._site.leader(name))
        await self._site.start(name)


OPERATIONS: dict[str, Callable[[Run], Awaitable[None]]] = {
    "spread": Run.spread,
    "retire": Run.retire,
    "restore": Run.restore,
    "replace-member": Run.replace_member,
    "change-user": Run.change_user,
    "recreate-topic": Run.recreate_topic,
    "restore-topic": Run.restore_topic,
    "stop-group": Run.stop_group,
    "kill-leader": Run.kill_leader,
}

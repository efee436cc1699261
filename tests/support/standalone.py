"""Runs a broker without a group inside this process: real store and sockets, one event loop.

    async with StandaloneBroker(tmp_path) as broker:
        await broker.create_topic("T")
        assert await broker.send("T", b"x") == 0

`crash` ends it as `kill -9` does, without a flush or a notice to others. `copy` starts another
broker on a copy of its files.
"""

import asyncio
import os
import shutil
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Self

from ledgermq.broker.app import BrokerApp
from ledgermq.broker.config.load import BrokerConfig
from ledgermq.broker.ha.replication import Replication
from ledgermq.broker.standalone.engine import StandaloneEngine
from ledgermq.broker.state.table_file import TableFile
from ledgermq.dledger.disk import Disk
from ledgermq.dledger.host import Host
from ledgermq.local.cluster.confs import ENOUGH_FREE_BYTES
from ledgermq.remoting.client import RemotingClient
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import RemotingCommand, request
from ledgermq.remoting.message import MessageExt, decode_records
from tests.support import until
from tests.support.brokers import HOST, cut_connections, service_of
from tests.support.disks import FaultyDisk
from tests.support.ports import reserve_port
from tests.support.requests import pull_request, send_request, topic_request

# Small files, so that a few messages fill several of them.
SMALL: dict[str, Any] = {
    "mapped_file_size_commit_log": 64 << 10,
    "mapped_file_size_consume_queue": 200,
    "max_hash_slot_num": 64,
    "max_index_num": 256,
}


def standalone_config(folder: Path, **more: Any) -> BrokerConfig:
    """Create the configuration of a single broker; `more` overrides the defaults."""
    values: dict[str, Any] = {
        "broker_name": "broker-a",
        "broker_ip1": HOST,
        "store_path_root_dir": folder,
        "disk_space_enough_free_bytes": ENOUGH_FREE_BYTES,
        **SMALL,
        **more,
    }
    if "listen_port" not in values:
        values["listen_port"] = reserve_port(-2, 1)
    return BrokerConfig(**values)


class StandaloneApp(BrokerApp):
    """A broker that uses the disk of a test.

    Attributes:
        master: the broker's engine.
    """

    def __init__(self, config: BrokerConfig, disk: Disk) -> None:
        super().__init__(config, host=replace(Host(), disk=disk))
        assert isinstance(self.engine, StandaloneEngine)
        self.master = self.engine


class StandaloneBroker:
    """One broker; `more` are BrokerConfig fields.

    Attributes:
        disk: the disk; it has no faults until a test wants some.
        app: the latest broker process.
    """

    def __init__(self, folder: Path, **more: Any) -> None:
        self.folder = folder / "store"
        self.disk = FaultyDisk()
        self.client = RemotingClient()
        self.app: StandaloneApp
        self._more = {"listen_port": reserve_port(-2, 1), **more}
        self._running: list[StandaloneApp] = []
        self._copies: list[StandaloneBroker] = []

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.client.close()
        for copy in self._copies:
            await copy.__aexit__()
        for app in self._running:
            await crash(app)

    @property
    def master(self) -> StandaloneEngine:
        """The engine of the latest start."""
        return self.app.master

    async def start(self, **more: Any) -> StandaloneApp:
        """Start or restart the broker; `more` changes its configuration permanently."""
        self._more.update(more)
        self.app = StandaloneApp(standalone_config(self.folder, **self._more), self.disk)
        await self.app.start()
        self._running.append(self.app)
        return self.app

    async def stop(self) -> None:
        """Stop it as SIGTERM does."""
        self._running.remove(self.app)
        await self.app.stop()

    async def crash(self) -> None:
        """End it as `kill -9` does."""
        self._running.remove(self.app)
        await crash(self.app)

    async def restart(self, *, kill: bool = False, **more: Any) -> StandaloneApp:
        """Stop or kill the broker, then start it again."""
        await (self.crash() if kill else self.stop())
        return await self.start(**more)

    async def copy(self, suffix: str = "copy", **more: Any) -> StandaloneBroker:
        """Start a broker on a copy of the present files, as a kill would leave them."""
        values: dict[str, Any] = self._more | {"listen_port": reserve_port(-2, 1)} | more
        other = StandaloneBroker(self.folder.parent / suffix, **values)
        shutil.copytree(self.folder, other.folder)
        self._copies.append(other)
        await other.start()
        return other

    async def ask(self, command: RemotingCommand, timeout_ms: int = 60_000) -> RemotingCommand:
        """Send a request."""
        return await self.client.request(self.app.config.address, command, timeout_ms)

    async def done(self, code: int, fields: dict[str, str], body: bytes = b"") -> RemotingCommand:
        """Send a request that must succeed."""
        reply = await self.ask(request(code, fields, body))
        assert reply.code == 0, reply.remark
        return reply

    async def create_topic(self, name: str, queues: int = 1) -> None:
        """Create or change a topic."""
        reply = await self.ask(topic_request(name, queues))
        assert reply.code == 0, reply.remark

    def set_flush_timeout(self, timeout_ms: int) -> None:
        """Change syncFlushTimeout, so that only the sends that must time out have a short one."""
        object.__setattr__(self.app.config, "sync_flush_timeout_ms", timeout_ms)

    async def delete_topic(self, name: str) -> None:
        """Delete a topic."""
        await self.done(RequestCode.DELETE_TOPIC_IN_BROKER, {"topic": name})

    async def create_group(self, name: str) -> None:
        """Create a consumer group."""
        body = b'{"groupName":"%s"}' % name.encode()
        await self.done(RequestCode.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, {}, body)

    async def commit(self, offset: int, group: str = "CG", topic: str = "T") -> None:
        """Commit the offset of a group in queue 0, as a Java consumer does."""
        fields = {"consumerGroup": group, "topic": topic, "queueId": "0"}
        command = request(
            RequestCode.UPDATE_CONSUMER_OFFSET, fields | {"commitOffset": str(offset)}
        )
        await self.client.oneway(self.app.config.address, command)
        await until(lambda: self.app.node.query_offset(group, topic, 0) == offset)

    async def send(self, topic: str, body: bytes = b"x", queue_id: int = 0, **more: Any) -> int:
        """Send a message that must be accepted; return its queue offset."""
        reply = await self.ask(send_request(topic, body, queue_id, **more))
        assert reply.code == 0, reply.remark
        return int(reply.ext["queueOffset"])

    async def fill(self, count: int, topic: str = "T", queue_id: int = 0) -> list[bytes]:
        """Send `count` numbered messages of slightly more than 1 KiB; return their bodies."""
        bodies = [b"%s-%d-%d-" % (topic.encode(), queue_id, i) + bytes(1024) for i in range(count)]
        for body in bodies:
            await self.send(topic, body, queue_id)
        return bodies

    async def lose_first_file(self) -> int:
        """Let the log's first file expire, and return where the log begins then.

        `clean_resource_interval_ms` must be short, and the file be in the checkpoint.
        """
        first = min((self.folder / "commitlog").iterdir())
        os.utime(first, (1, 1))
        await self.done(RequestCode.DELETE_EXPIRED_COMMITLOG, {})
        await until(lambda: self.master.begin_pos > int(first.name), what="an expired file to go")
        return self.master.begin_pos

    async def trimmed(self) -> None:
        """Wait until the queues have no files of what is gone from the log."""
        await until(lambda: not self.master._trimming, what="old queue files to go")

    async def pull(self, topic: str, offset: int = 0, queue_id: int = 0) -> RemotingCommand:
        """Pull messages without waiting."""
        return await self.ask(pull_request(topic, offset, queue_id=queue_id))

    async def pull_all(self, topic: str = "T", queue_id: int = 0) -> list[MessageExt]:
        """Return all messages of a queue; check that their offsets have no gaps."""
        begin = offset = await self.app.reader.first_offset(topic, queue_id)
        found: list[MessageExt] = []
        while True:
            reply = await self.pull(topic, offset, queue_id)
            if reply.code == 20:  # the file was removed during the read, so clients pull again
                continue
            if reply.code:
                assert reply.code in (19, 21), (reply.code, reply.remark)
                break
            found += decode_records(reply.body)
            offset = found[-1].queue_offset + 1
        assert [m.queue_offset for m in found] == list(range(begin, begin + len(found)))
        return found

    async def bodies(self, topic: str = "T", queue_id: int = 0) -> list[bytes]:
        """Return the bodies of all messages of a queue."""
        return [m.body for m in await self.pull_all(topic, queue_id)]


async def crash(app: StandaloneApp) -> None:
    """End a broker as `kill -9` does; release only what the operating system would release."""
    master = app.master
    await app.delivery.close()
    for timer in [*app._timers.values(), app.requests.polling._timer]:
        if timer is not None:
            timer.cancel()
    copies = service_of(app, Replication)
    if copies.server is not None:
        copies.server._master.copies.held.clear()  # `close` must not wait for slaves
    await copies.close()
    master.node.halt("crashed")
    for task in app.registrar._tasks.values():
        task.cancel()
    await asyncio.gather(*app.registrar._tasks.values(), return_exceptions=True)
    await cut_connections(app)  # first, or a request would reach an engine without files
    await kill_master(master)


async def kill_master(master: StandaloneEngine) -> None:
    """Do the same for an engine without listeners."""
    node, keeper, dispatcher = master.node, master._keeper, master.dispatcher
    master._stopped = True
    node.halt("crashed")
    node._offsets.clear()
    # A save outlasts the task that waits for it.
    files = [*node._tables._files, *vars(node._tables).values()]
    saves = [file._saves for file in files if isinstance(file, TableFile)]
    tasks = [
        *(task for save in saves for task in (save._running, save._next)),
        master._keeping,
        master._retention._task,
        master.index._task if master.index else None,
        dispatcher._task,
        *master._trimming,
        *node._saving,
    ]
    keeper.stop()
    for task in tasks:
        if task is not None:
            task.cancel()
    await asyncio.gather(*(t for t in tasks if t is not None), return_exceptions=True)
    await master.parcels.catalog.close()
    dispatcher._stopped = True
    with suppress(OSError):
        master._close_files()

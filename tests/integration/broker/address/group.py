"""A broker group with a shared socket, and a consumer that behaves like the Go client."""

import asyncio
from contextlib import suppress

from ledgermq.base.errors import LedgerMQError
from ledgermq.remoting.bodies.consumer import ConsumerIdList, ConsumerRunningInfo, ProcessQueueInfo
from ledgermq.remoting.bodies.heartbeat import ConsumerData, HeartbeatData, SubscriptionData
from ledgermq.remoting.bodies.route import NODE, KVTable
from ledgermq.remoting.bodies.stats import MessageQueue
from ledgermq.remoting.client import RemotingClient
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request, response
from ledgermq.remoting.registry import ProcessorRegistry
from tests.support.brokers import GROUP, HOST, Brokers
from tests.support.ports import reserve_port
from tests.support.requests import pull_request

QUEUES = 4


def with_shared_socket(folder, **more):
    return Brokers(
        folder,
        nodes=3,
        group_address=f"{HOST}:{reserve_port(-2)}",
        group_address_socket_dir=folder / "sockets",
        bind_address=HOST,
        **more,
    )


async def node_at(address):
    """The id of the node that accepts a new connection."""
    client = RemotingClient()
    try:
        reply = await client.request(address, request(RequestCode.GET_BROKER_RUNTIME_INFO), 30_000)
    finally:
        await client.close()
    return KVTable.decode(reply.body).table[NODE]


class Consumer:
    """A member of the group CG on the topic T. It never notices that a pull is lost.

    Attributes:
        address: where it pulls and asks for members.
        queues: its state of each of its queues, by queue id.
        positions: where it pulls, by queue id; 0 for the other queues.
        dropped: how many queues it has dropped.
        reports: how often it was asked for its state.
    """

    def __init__(self, client_id, address, language="GO", positions=None):
        self.positions = positions or {}
        self.client_id, self.address, self.language = client_id, address, language
        self.queues, self.dropped, self.reports = {}, 0, 0
        self.is_throttled = self.has_empty_reports = False
        registry = ProcessorRegistry()
        registry.add(RequestCode.NOTIFY_CONSUMER_IDS_CHANGED, self._notified)
        registry.add(RequestCode.GET_CONSUMER_RUNNING_INFO, self._report)
        self._client = RemotingClient(registry)
        self._rebalancing = asyncio.Lock()
        self._tasks = set()

    async def ask(self, command, address=None):
        command.language = self.language
        return await self._client.request(address or self.address, command, 60_000)

    async def heartbeat(self, addresses):
        data = ConsumerData(group_name="CG", subscription_data_set=[SubscriptionData(topic="T")])
        body = HeartbeatData(client_id=self.client_id, consumer_data_set=[data]).encode()
        for address in addresses:
            assert (await self.ask(request(RequestCode.HEART_BEAT, body=body), address)).code == 0

    async def members(self):
        ext = {"consumerGroup": "CG"}
        reply = await self.ask(request(RequestCode.GET_CONSUMER_LIST_BY_GROUP, ext))
        return [] if reply.code else ConsumerIdList.decode(reply.body).consumer_id_list

    async def rebalance(self):
        async with self._rebalancing:
            ids = sorted(await self.members())
            share = {q for q in range(QUEUES) if ids and ids[q % len(ids)] == self.client_id}
            self.dropped += len(self.queues.keys() - share)
            for queue_id in share - self.queues.keys():
                self.queues[queue_id] = ProcessQueueInfo(last_pull_timestamp=self.dropped)
                offset = self.positions.get(queue_id, 0)
                self._spawn(self.ask(pull_request("T", offset, queue_id=queue_id, sys_flag=2)))
            self.queues = {queue_id: self.queues[queue_id] for queue_id in share}

    def _notified(self, _connection, _command):
        self._spawn(self.rebalance())

    def _report(self, _connection, _command):
        self.reports += 1
        if self.has_empty_reports:
            return response(0)
        for state in self.queues.values():
            state.last_pull_timestamp += self.is_throttled
        table = {
            MessageQueue(topic="T", broker_name=GROUP, queue_id=queue_id): state
            for queue_id, state in self.queues.items()
        }
        return response(0, body=ConsumerRunningInfo(mq_table=table).encode())

    def _spawn(self, work):
        async def run():
            with suppress(LedgerMQError):
                await work

        self._tasks.add(task := asyncio.create_task(run()))
        task.add_done_callback(lambda _: work.close())

    async def close(self):
        await self._client.close()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self._client.close()

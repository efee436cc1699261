"""Creates the topics of sends, each of them once for all sends that wait for it.

The sends also wait for the topic's registration, so that their clients find its route afterwards.
"""

import asyncio
from collections.abc import Callable

from ledgermq.base.errors import PeerError
from ledgermq.base.tasks import start_task
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.log.node import BrokerNode
from ledgermq.broker.registration import Registrar
from ledgermq.remoting.bodies.registration import TopicConfig
from ledgermq.remoting.codes import ResponseCode


class TopicCreation:
    """The topics that are being created, and how many sends wait for them.

    Attributes:
        running: the creations by topic. Later sends must wait too, or they would overtake.
    """

    def __init__(self, node: BrokerNode, config: BrokerConfig, registrar: Registrar) -> None:
        self._node = node
        self._config = config
        self._registrar = registrar
        self.running: dict[str, asyncio.Task[None]] = {}
        self._waiting = 0
        self._waiting_bytes = 0

    def then(
        self, wanted: TopicConfig, size: int, proceed: Callable[[PeerError | None], None]
    ) -> None:
        """Create a topic, then call `proceed`, with the error if the creation failed.

        Args:
            wanted: the topic.
            size: bytes of the send that waits.
            proceed: is called even if the client has disconnected: its one-way sends must not be
                lost.

        Raises:
            PeerError: too many sends wait.
        """
        if (
            self._waiting >= self._config.send_queue_capacity
            or self._waiting_bytes + size > self._config.max_pending_send_bytes
        ):
            raise PeerError(
                ResponseCode.SYSTEM_BUSY, "too many sends wait for a topic to be created; try again"
            )
        name = wanted.topic_name
        task = self.running.get(name)
        if task is None:
            task = start_task(self._create(wanted))
            self.running[name] = task
            task.add_done_callback(lambda _: self.running.pop(name))
        self._waiting += 1
        self._waiting_bytes += size

        def created(task: asyncio.Task[None]) -> None:
            self._waiting -= 1
            self._waiting_bytes -= size
            error = None if task.cancelled() else task.exception()
            if error is not None and not isinstance(error, PeerError):
                raise error
            proceed(error)

        task.add_done_callback(created)

    async def _create(self, wanted: TopicConfig) -> None:
        await self._node.create_topic(wanted)
        await self._registrar.announce(wanted.topic_name)

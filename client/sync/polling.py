"""The blocking consumers that the application polls."""

from typing import Any

from ledgermq.client.consumer import pull_consumer, reader
from ledgermq.client.stats import ConsumerStats

from .blocking import BlockingClient, blocking, constructor_of, plain


class PullConsumer[V = Any](BlockingClient[pull_consumer.PullConsumer[V]]):
    """The blocking twin of `ledgermq.PullConsumer`, with the same arguments.

    Example:
        with sync.PullConsumer("audit", "Orders") as consumer:
            print(consumer.poll(max=32, timeout=1))
            consumer.commit()
    """

    @constructor_of(pull_consumer.PullConsumer[V])
    def __init__(self, client: pull_consumer.PullConsumer[V]) -> None:
        super().__init__(client, f'sync.PullConsumer "{client.group}"')

    @property
    def stats(self) -> ConsumerStats:
        """What the consumer has done since its start; a copy. Acknowledged means committed."""
        return self._client.stats

    poll = blocking(pull_consumer.PullConsumer[V].poll)
    commit = blocking(pull_consumer.PullConsumer.commit)
    seek = blocking(pull_consumer.PullConsumer.seek)
    queues = blocking(pull_consumer.PullConsumer.queues)
    read = blocking(pull_consumer.PullConsumer[V].read)
    committed = blocking(pull_consumer.PullConsumer.committed)
    assigned = plain(pull_consumer.PullConsumer.assigned)
    min_offset = blocking(pull_consumer.PullConsumer.min_offset)
    max_offset = blocking(pull_consumer.PullConsumer.max_offset)


class Reader(BlockingClient[reader.Reader]):
    """The blocking twin of `ledgermq.Reader`, with the same arguments.

    Example:
        with sync.Reader() as reader:
            for queue in reader.queues("Orders"):
                print(reader.read(queue, 0).messages)
    """

    @constructor_of(reader.Reader)
    def __init__(self, client: reader.Reader) -> None:
        super().__init__(client, "sync.Reader")

    queues = blocking(reader.Reader.queues)
    read = blocking(reader.Reader.read)
    min_offset = blocking(reader.Reader.min_offset)
    max_offset = blocking(reader.Reader.max_offset)

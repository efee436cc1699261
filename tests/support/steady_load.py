"""Python clients that send and pop in threads while a test upgrades or restarts nodes."""

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager, suppress
from threading import Event

from ledgermq import sync
from ledgermq.base.errors import LedgerMQError


@contextmanager
def repeating(step: Callable[[], None], pause_s: float = 0.002) -> Iterator[None]:
    """Repeat a step in a thread while the block runs; raise its error afterwards."""
    stop = Event()

    def repeat() -> None:
        while not stop.wait(pause_s):
            step()

    with ThreadPoolExecutor(1) as threads:
        thread = threads.submit(repeat)
        try:
            yield
        finally:
            stop.set()
        thread.result()


def sending(producer: sync.Producer, acknowledged: list[bytes]) -> AbstractContextManager[None]:
    """Send to Orders while the block runs; no send may fail."""

    def send() -> None:
        body = b"%08d" % len(acknowledged) * 128
        producer.send("Orders", body)
        acknowledged.append(body)

    return repeating(send)


def transacting(
    producer: sync.TransactionProducer, outcomes: dict[bytes, bool]
) -> AbstractContextManager[None]:
    """Commit and roll back in Payments while the block runs; leave some outcomes to the check."""

    def transact() -> None:
        body = b"%d" % (number := len(outcomes))
        with suppress(InterruptedError), producer.begin("Payments", body) as transaction:
            outcomes[body] = number % 2 == 0
            if number % 3 == 0:
                raise InterruptedError
            if not outcomes[body]:
                transaction.rollback()

    return repeating(transact, 0.05)


def consuming(consumer: sync.SimpleConsumer, received: set[bytes]) -> AbstractContextManager[None]:
    """Pop and acknowledge messages while the block runs."""

    def pop() -> None:
        # The failover may lose a response; those messages come again.
        with suppress(LedgerMQError):
            if messages := consumer.receive(timeout=0.5, invisible=5):
                received.update(message.body for message in messages)
                consumer.ack(*messages)

    return repeating(pop)

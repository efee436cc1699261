"""Python clients that send and pop in threads while a test upgrades or restarts nodes."""

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager, suppress
from threading import Event

from ledgermq import sync
from ledgermq.base.errors import LedgerMQError


@contextmanager
def repeating(step: Callable[[], None]) -> Iterator[None]:
    """Repeat a step in a thread while the block runs; raise its error afterwards."""
    stop = Event()

    def repeat() -> None:
        while not stop.wait(0.002):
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


def consuming(consumer: sync.SimpleConsumer, received: set[bytes]) -> AbstractContextManager[None]:
    """Pop and acknowledge messages while the block runs."""

    def pop() -> None:
        # The failover may lose a response; those messages come again.
        with suppress(LedgerMQError):
            if messages := consumer.receive(timeout=0.5, invisible=5):
                received.update(message.body for message in messages)
                consumer.ack(*messages)

    return repeating(pop)

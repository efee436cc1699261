"""Blocking versions of producer and consumers: the same calls without `async` and `await`.

Each blocking client runs its asyncio client in an event loop in a separate thread. Several threads
may share one client.
"""

from .admin import Admin
from .consumer import Consumer
from .message import MessageExt
from .outbox import Outbox, OutboxSender
from .polling import PullConsumer, Reader
from .producers import Producer, TransactionProducer
from .simple_consumer import SimpleConsumer

__all__ = [
    "Admin",
    "Consumer",
    "MessageExt",
    "Outbox",
    "OutboxSender",
    "Producer",
    "PullConsumer",
    "Reader",
    "SimpleConsumer",
    "TransactionProducer",
]

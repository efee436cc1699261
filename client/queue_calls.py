"""A released import path of `ledgermq.Pulled`."""

from .consumer.queue_calls import Pulled

__all__ = ["Pulled"]

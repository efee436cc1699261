"""A released import path of `ledgermq.Consumer`."""

from .consumer.push_consumer import Consumer

__all__ = ["Consumer"]

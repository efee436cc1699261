"""A released import path of `ledgermq.SimpleConsumer`."""

from .consumer.simple_consumer import SimpleConsumer

__all__ = ["SimpleConsumer"]

"""A released import path of `ledgermq.PullConsumer`."""

from .consumer.pull_consumer import PullConsumer

__all__ = ["PullConsumer"]

"""A released import path of `ledgermq.Pulled`."""

from .consumer.pulls import Pulled

__all__ = ["Pulled"]

"""A released import path of `ledgermq.Reader`."""

from .consumer.reader import Reader

__all__ = ["Reader"]

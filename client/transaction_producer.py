"""A released import path of `ledgermq.TransactionProducer`."""

from .producer.transaction_producer import TransactionProducer

__all__ = ["TransactionProducer"]

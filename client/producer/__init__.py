"""Producers: sends with retries, batching, transactions, request and reply."""

from .producer import Producer

__all__ = ["Producer"]

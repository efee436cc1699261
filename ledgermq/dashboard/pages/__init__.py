"""One module for each page; importing them adds their paths to `routes`."""

from . import (
    cluster,
    consumer,
    consumers,
    dead_letters,
    message,
    messages,
    producers,
    raft,
    topic,
    topics,
    users,
)

__all__ = [
    "cluster",
    "consumer",
    "consumers",
    "dead_letters",
    "message",
    "messages",
    "producers",
    "raft",
    "topic",
    "topics",
    "users",
]

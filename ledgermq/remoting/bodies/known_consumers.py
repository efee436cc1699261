# ruff: noqa: RUF012 (msgspec gives every instance an empty list or dict of its own)
"""The consumer state that the nodes of a broker group exchange. Not in upstream."""

from .base import Body
from .heartbeat import ConsumerData


class KnownMember(Body):
    """A consumer; `silent_ms` is the time since its last heartbeat."""

    client_id: str = ""
    address: str = ""
    language: str = ""
    version: int = 0
    silent_ms: int = 0
    pops: bool = False


class KnownGroup(ConsumerData):
    """A consumer group with its subscriptions and members."""

    members: list[KnownMember] = []


class KnownConsumers(Body):
    """Response to 77005."""

    groups: list[KnownGroup] = []


class HeldPulls(Body):
    """Response to 77006: consumer group, topic and queue id of each held pull."""

    pulls: list[tuple[str, str, int]] = []

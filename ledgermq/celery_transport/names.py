"""Maps AMQP queues and exchanges to topics and tags, and reads a task's due time. No I/O."""

import re
from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, datetime
from hashlib import sha1
from typing import Any, Final

# Kombu's form of a message: body, headers and properties, in JSON.
Payload = dict[str, Any]

# Topics may have 127 characters; a hash of 8 may follow.
_MAX_CHARS: Final = 90
_UUID: Final = "[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}"
# The names that Kombu and Celery generate for the queues of one process: results, events,
# broadcasts, queues without a name, remote control and its replies.
_GENERATED: Final = re.compile(rf"(.*\.)?{_UUID}|amq\.gen-.*|.*\.pidbox")


def topic_of(queue: str, virtual_host: str = "") -> str:
    """The topic of a queue, which is also the name of its consumer group.

    A name that is too long or has invalid characters is adjusted and gets a hash suffix. Queues of
    different virtual hosts can have the same result; `catalog.py` keeps them apart.
    """
    name = f"{virtual_host}-{queue}" if virtual_host else queue
    plain = re.sub(r"[^a-zA-Z0-9_-]", "_", name)[:_MAX_CHARS]
    return plain if plain == name else f"{plain}-{_hash(name)}"


def second_topic_of(queue: str, virtual_host: str) -> str:
    """The topic of a queue whose usual topic belongs to another virtual host.

    The "%" keeps this name distinct from all results of `topic_of`.
    """
    return f"{topic_of(queue, virtual_host)}%{_hash(virtual_host)}"


def owner_group(topic: str, virtual_host: str) -> str:
    """The consumer group whose existence records that a virtual host owns a topic."""
    return f"{topic}%host%{topic_of(virtual_host)}"


def is_owner_group(group: str, topic: str) -> bool:
    """Whether a group is the `owner_group` of a topic, for any virtual host."""
    return group.startswith(owner_group(topic, ""))


def _hash(name: str) -> str:
    return sha1(name.encode(), usedforsecurity=False).hexdigest()[:8]


def is_generated(queue: str) -> bool:
    """Whether Kombu or Celery has named the queue for one process."""
    return _GENERATED.fullmatch(queue) is not None


def is_for_results(queue: str) -> bool:
    """Whether the queue is one of `rpc://`, which cancels its consumer after each result."""
    return re.fullmatch(_UUID, queue) is not None


def is_transient(payload: Mapping[str, Any]) -> bool:
    """Whether a message is only for the queues that are consumed now: events, remote control.

    Kombu names the exchange of remote control by a string, which loses its delivery mode.
    """
    properties = payload["properties"]
    exchange = properties["delivery_info"]["exchange"] or ""
    return properties.get("delivery_mode") == 1 or exchange.endswith(".pidbox")


def exchange_tag(exchange: str) -> str:
    """The tag of messages for an exchange, on the bus."""
    return _tag("x", exchange)


def queue_tag(queue: str) -> str:
    """The tag of messages for a queue of one process, on the bus."""
    return _tag("q", queue)


def _tag(kind: str, name: str) -> str:
    """Return a tag without bars and whitespace, which separate tags in a subscription."""
    return f"{kind}." + re.sub(r"[\s|]", "_", name)


def due_s(payload: Mapping[str, Any]) -> float:
    """Return a task's `eta` in seconds since 1970; 0 if it has none.

    A time without a zone is UTC, whatever the settings. Source: `celery.worker.request.Request`.
    """
    headers = payload.get("headers")
    if isinstance(headers, Mapping):
        with suppress(ValueError):
            eta = datetime.fromisoformat(str(headers.get("eta")))
            return eta.replace(tzinfo=eta.tzinfo or UTC).timestamp()
    return 0.0

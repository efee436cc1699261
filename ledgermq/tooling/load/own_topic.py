"""Gives a load a topic and a consumer group of its own on any cluster, and removes them."""

import logging
import re
import secrets
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial

from ledgermq import sync
from ledgermq.base.errors import LedgerMQError
from ledgermq.client.admin.failover import is_failover
from ledgermq.client.errors import AdminError
from ledgermq.remoting.names import DLQ_PREFIX, RETRY_PREFIX
from ledgermq.tooling.errors import CommandError
from ledgermq.tooling.processes import interrupts_held

from .load import Shape

log = logging.getLogger(__name__)

# A removal is repeated for so long while a broker group has no leader.
_ELECTION_S, _PAUSE_S = 10.0, 0.5


@contextmanager
def own_topic(
    name_servers: str, prefix: str, cluster: str | None, broker_group: str = ""
) -> Iterator[Shape]:
    """Yield the shape of a load that consumes, on a topic that exists only during the block.

    Its name is random, so loads on several machines do not take each other's messages.

    Raises:
        CommandError: the topic or the consumer group cannot be created.
    """
    topic = f"{prefix}-{secrets.token_hex(4)}"
    shape = Shape(topic, 1 if broker_group else 4, consumes=True, broker_group=broker_group)
    with sync.Admin(name_servers) as admin:
        is_created = False
        try:
            try:
                with interrupts_held():
                    admin.create_topic(topic, queues=shape.queues, cluster=cluster)
                    is_created = True
                    admin.create_group(shape.consumer_group, cluster=cluster)
            except LedgerMQError as e:
                raise CommandError(f"Cannot create the topic and the group {topic}: {e}") from e
            yield shape
        finally:
            if is_created:
                with interrupts_held():
                    _remove(admin, shape, cluster)


def remove_left_topics(name_servers: str, prefix: str, cluster: str | None) -> None:
    """Remove what `own_topic` has left after a kill; no load with this prefix may run."""
    with sync.Admin(name_servers) as admin:
        for topic in admin.topics():
            if re.fullmatch(rf"{prefix}-[0-9a-f]{{8}}", topic):
                _remove(admin, Shape(topic, 1, consumes=True), cluster)


def _remove(admin: sync.Admin, shape: Shape, cluster: str | None) -> None:
    group, end_s = shape.consumer_group, time.monotonic() + _ELECTION_S
    topics = shape.topic, RETRY_PREFIX + group, DLQ_PREFIX + group
    steps: list[Callable[[], None]] = [partial(admin.delete_group, group)]
    steps += [partial(admin.delete_topic, topic, cluster=cluster) for topic in topics]
    # Each step is tried: a name server that is down fails one that has worked at the brokers.
    if problems := [problem for step in steps if (problem := _problem_of(step, end_s))]:
        where = f" -c {cluster or 'CLUSTER'}"
        log.warning(
            "The topic %s may be left: %s\nTo remove it:\n  mqadmin deleteSubGroup%s -g %s"
            "\n  mqadmin deleteTopic%s -t %s",
            shape.topic, problems[0], where, group, where, shape.topic,
        )  # fmt: skip


def _problem_of(step: Callable[[], None], end_s: float) -> str:
    while True:
        try:
            step()
        except LedgerMQError as e:
            may_pass = isinstance(e, AdminError) and (is_failover(e) or "no leader" in e.problem)
            if not may_pass or time.monotonic() >= end_s:
                return str(e)
            time.sleep(_PAUSE_S)
        else:
            return ""

"""Enables Celery's mingle and gossip, by which workers share revoked tasks and worker status."""

import os
from typing import Any

from .target import SCHEMES

# The id of this process if it is a worker, or of the worker that has forked it.
worker_pids: set[int] = set()


def join_neighbours() -> None:
    """Register this transport with the steps `Mingle` and `Gossip` when a worker starts.

    Celery runs these steps only for listed transports. Without Celery this function does nothing.
    """
    try:
        from celery.signals import celeryd_init  # noqa: PLC0415
    except ModuleNotFoundError:
        return
    celeryd_init.connect(_register_transport, weak=False)


def _register_transport(**_: Any) -> None:
    from celery.worker.consumer.gossip import Gossip  # noqa: PLC0415
    from celery.worker.consumer.mingle import Mingle  # noqa: PLC0415

    worker_pids.add(os.getpid())
    for step in (Mingle, Gossip):
        step.compatible_transports = {*step.compatible_transports, SCHEMES[0]}

"""Lets Celery's workers learn from each other what is revoked, and who runs."""

from typing import Any

from .target import SCHEMES


def join_neighbours() -> None:
    """Name this transport to the steps `Mingle` and `Gossip` when a worker starts.

    Celery has a list of the transports that can do it. Without Celery nothing happens.
    """
    try:
        from celery.signals import celeryd_init  # noqa: PLC0415
    except ModuleNotFoundError:
        return
    celeryd_init.connect(_name_transport, weak=False)


def _name_transport(**_: Any) -> None:
    from celery.worker.consumer.gossip import Gossip  # noqa: PLC0415
    from celery.worker.consumer.mingle import Mingle  # noqa: PLC0415

    for step in (Mingle, Gossip):
        step.compatible_transports = {*step.compatible_transports, SCHEMES[0]}

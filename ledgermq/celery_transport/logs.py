"""The transport's logger, and the outages that it reports."""

import logging
from typing import Final

from ledgermq.base.outage import Outage

log = logging.getLogger("ledgermq.celery")

_FAILOVER_S: Final = 3.0


def outage_of(what: str) -> Outage:
    """Return the outage of a background job, which is logged if it lasts longer than a failover."""
    return Outage(log, what, _FAILOVER_S)

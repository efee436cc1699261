"""The figures of a group's archive, for `doctor`, the dashboard and the metrics."""

from typing import Final

from ledgermq.base.config.values import show
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.config.load import FIELD_OF
from ledgermq.broker.group.engine import GroupEngine
from ledgermq.remoting.bodies import route

_NO_KEYS: Final = (
    "the leader's configuration has no archive, so nothing is uploaded. Give all nodes the same"
    " bucket or folder, or set tieredStorageLevel=DISABLE"
)


def archive_figures(replica: GroupEngine, config: BrokerConfig) -> dict[str, str]:
    """Return the figures by their keys in the response to request 28; none without an archive."""
    figures = _counters(replica)
    if config.has_archive:
        figures |= {key: show(getattr(config, FIELD_OF[key])) for key in route.ARCHIVE_SETTINGS}
    state = replica.metadata.archive
    is_on = replica.uploader is not None or (state is not None and not state.is_stopped)
    if is_on and replica.node.ready:
        figures |= _progress(replica) | _gaps(replica)
    return {key: str(value) for key, value in figures.items()}


def _counters(replica: GroupEngine) -> dict[str, object]:
    store, uploader, sweeper = replica.archive_store, replica.uploader, replica.sweeper
    if store is None or uploader is None or sweeper is None:
        return {}
    return {
        route.ARCHIVE_REQUESTS: " ".join(f"{name}:{n}" for name, n in store.requests.items()),
        route.ARCHIVE_FAILURES: uploader.status.failures + sweeper.failures,
        route.ARCHIVE_UPLOADED_BYTES: uploader.status.uploaded_bytes,
    }


def _progress(replica: GroupEngine) -> dict[str, object]:
    state, uploader, sweeper = replica.metadata.archive, replica.uploader, replica.sweeper
    behind_ms = behind_bytes = 0
    problem = _NO_KEYS
    if uploader is not None and sweeper is not None:
        behind_ms, behind_bytes = uploader.behind_ms, uploader.behind_bytes
        problem = uploader.status.problem or sweeper.problem
    elif state is not None:  # this node cannot see the tails, so it counts from the last piece
        behind_ms = max(replica.wall_ms() - state.store_ms, 0) if state.store_ms else 0
        behind_bytes = replica.dispatched_pos - state.end_pos
    return {
        route.ARCHIVE_BEHIND_SECONDS: behind_ms // 1000,
        route.ARCHIVE_BEHIND_BYTES: behind_bytes,
        route.ARCHIVE_PROBLEM: problem,
    }


def _gaps(replica: GroupEngine) -> dict[str, object]:
    """A gap counts until the messages around it have expired."""
    state, begin_pos = replica.metadata.archive, replica.metadata.expiry.begin_pos
    sizes = [g.end_pos - g.pos for g in (state.gaps if state else ()) if g.end_pos > begin_pos]
    return {route.ARCHIVE_GAPS: len(sizes), route.ARCHIVE_GAP_BYTES: sum(sizes)}

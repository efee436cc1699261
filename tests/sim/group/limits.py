"""Size limits of the log and the broker, drawn so small that the few messages of a run reach them.

`archive` and `key_traffic` lower the limits of their own features.
"""

from collections.abc import Iterator
from functools import partial
from importlib import import_module
from random import Random

from ledgermq.broker.group import engine
from ledgermq.dledger.ids import RaftConfig
from ledgermq.dledger.store import ledger
from ledgermq.dledger.store.tail_cache import TailCache

from .run_settings import RunSettings

_PUSH_BYTES = 1 << 20
_BYTES = (300, 2000, 20_000)
_COUNTS = (1, 2, 5)
_SMALL = {
    "dledger.group_members._READ_BYTES": _BYTES,
    "dledger.raft.replication.MAX_RUNS": _COUNTS,
    "dledger.scrubber._STEP_BYTES": _BYTES,
    "dledger.snapshot_transfer.PIECE_BYTES": _BYTES,
    "dledger.store.entry_index._BUFFER_BYTES": _BYTES,
    "dledger.store.recovery._READ_BYTES": _BYTES,
    "broker.archive.downloads.CACHE_BYTES": (20_000, 100_000),
    "broker.delivery.delayed._MAX_BATCH": _COUNTS,
    "broker.consumers.inherited_retries._MAX_MOVED": _COUNTS,
    "broker.delivery.internal_queues._MAX_BYTES": _BYTES,
    "broker.delivery.internal_queues._STORE_POSITION_BYTES": (20_000, 100_000),
    "broker.delivery.pop.pop_notes._MAX_COPY_BYTES": _BYTES,
    "broker.delivery.pop.pop_notes._MAX_NOTES": _COUNTS,
    "broker.delivery.pop.redelivery._MAX_BATCH": _COUNTS,
    "broker.delivery.transactions.transaction_ends._MAX_BATCH": _COUNTS,
    "broker.delivery.transactions.transaction_ends._MAX_BATCH_BYTES": _BYTES,
    "broker.delivery.transactions.transactions._COPIED_AT_ONCE": _COUNTS,
    "broker.gate.forward._MAX_HELD": _COUNTS,
    "broker.gate.forward._MAX_RELAYED": _COUNTS,
    "broker.group.dispatch._CHUNK_BYTES": _BYTES,
    "broker.group.dispatch._CHUNK_CHANGES": _COUNTS,
    "broker.group.dispatch._FOLLOWER_BYTES": _BYTES,
    "broker.group.feed._CHUNK_BYTES": _BYTES,
    "broker.group.feed._KEYS_BYTES": _BYTES,
    "broker.group.node._MAX_OFFSETS_BYTES": (300, 1000),
    "broker.group.rebuild._CHUNK_BYTES": _BYTES,
    "broker.group.unanswered._MAX_BYTES": _BYTES,
    "broker.log.recent._TOGETHER_BYTES": _BYTES,
    "broker.queues.consume_queue._TAIL_BYTES": (40, 400),
    "broker.queues.pulls._MAX_GAP_BYTES": _BYTES,
    "broker.queues.queue_files._MAX_OPEN_FILES": (2, 5),
    "broker.queues.queue_table._MAX_WAITING_BYTES": _BYTES,
    "broker.consumers.ack_batcher._MAX_BATCH": _COUNTS,
    "broker.requests.pop.batcher._MAX_OFFERS": _COUNTS,
    "broker.consumers.long_polling._MAX_WOKEN": _COUNTS,
    "broker.retention.cleaning.carrier._RECORDS": _COUNTS,
    "broker.retention.cleaning.carrier._UNITS": _COUNTS,
    "broker.retention.cleaning.carrier._WINDOW_BYTES": _BYTES,
    "broker.retention.parcels.catalog._CACHED_UNITS": _COUNTS,
    "broker.sends.recent_sends._MAX_SENDS": _COUNTS,
    "broker.sends.waiting_sends._MAX_BATCH": _COUNTS,
    "broker.state.offset_buffer._GROUPS_AT_ONCE": _COUNTS,
}
# A row's name seeds its draw, so it stays when its module moves. These are the present modules.
_MOVED = {
    "broker.delivery.inherited_retries": "broker.consumers.inherited_retries",
    "broker.delivery.pop_notes": "broker.delivery.pop.pop_notes",
    "broker.delivery.redelivery": "broker.delivery.pop.redelivery",
    "broker.delivery.transaction_ends": "broker.delivery.transactions.transaction_ends",
    "broker.delivery.transactions": "broker.delivery.transactions.transactions",
    "broker.requests.pop.ack_batcher": "broker.consumers.ack_batcher",
    "broker.requests.pull.long_polling": "broker.consumers.long_polling",
    "broker.requests.send.recent_sends": "broker.sends.recent_sends",
    "broker.requests.send.waiting_sends": "broker.sends.waiting_sends",
}


def drawn_limits(seed: int, settings: RunSettings) -> Iterator[tuple[object, str, object]]:
    """Yield module, name and value of the limits that a seed lowers."""
    rng, pushes = Random(seed ^ 0x6C696D69), dict[str, int]()
    if settings.limits:
        pushes["max_batch_bytes"] = rng.choice((*_BYTES, _PUSH_BYTES))
        pushes["max_in_flight_bytes"] = rng.choice((2000, 20_000, 8 << 20))
    yield engine, "RaftConfig", lambda **fields: RaftConfig(**fields | pushes)
    if not settings.limits:
        return
    yield ledger, "TailCache", partial(TailCache, rng.choice((*_BYTES, 4 << 20)))
    for path, values in _SMALL.items():
        rng = Random(f"{seed} {path}")  # a new row does not change the others
        if rng.random() < 1 / 3:
            module, _, name = path.rpartition(".")
            yield import_module(f"ledgermq.{_MOVED.get(module, module)}"), name, rng.choice(values)

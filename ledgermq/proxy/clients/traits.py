"""What mqproxy knows about each gRPC client library, by language and version. No I/O.

No other module compares a language or a version. The facts come from the clients' sources.
"""

import re
from functools import lru_cache
from typing import Final

from msgspec import Struct
from msgspec.structs import replace


class Traits(Struct, frozen=True, gc=False):
    """How a client library behaves. The defaults keep the messages of an unknown one in order.

    Attributes:
        language: a name that brokers know; Java's brokers reject a heartbeat with any other.
        version: the numbers of the version that it reports; empty if it reports none.
        splits_names: it adds a lite name as the list of its letters.
        has_own_ids: it makes a message id for each send. Others make it with the message, which a
            program may send many times.
        may_share_ids: concurrent sends of one message object can have the same id.
        may_share_client_id: threads, or containers of a pod, that start in one millisecond have
            the same client id. Other libraries put microseconds or nanoseconds into it.
        loses_early_settings: it ignores settings that arrive before it has all its routes.
        misreads_backoff: it retries FIFO messages only with an exponential policy, whose seconds
            it reads as milliseconds.
        waits_for_retries: as a FIFO consumer, it starts no later message of a response while it
            retries one.
        prefetches: its push consumer keeps receiving while handlers run, and handles a response in
            parallel unless it is a FIFO consumer.
        splits_fifo_responses: a FIFO consumer handles the keys of a response in parallel.
        omits_lite_renewal: its lite push consumer asks for no renewals, and makes none. Only the
            attempt id distinguishes its receives from those of a simple consumer.
        loses_early_assignments: its lite push consumer ignores an assignment for over a minute if
            that arrives before the response to its first list of names.
        polls_in_threads: each open receive takes a thread of a pool, which may have only five.
        drains_first: at a shutdown, it finishes its prefetched messages before it reports its end.
            Others handle them afterwards, and cannot acknowledge them.
        upgrade: the first release with `drains_first`, which `mqadmin doctor` recommends.
    """

    language: str = "OTHER"
    version: tuple[int, ...] = ()
    splits_names: bool = False
    has_own_ids: bool = False
    may_share_ids: bool = False
    may_share_client_id: bool = False
    loses_early_settings: bool = False
    misreads_backoff: bool = False
    waits_for_retries: bool = False
    prefetches: bool = False
    splits_fifo_responses: bool = False
    omits_lite_renewal: bool = False
    loses_early_assignments: bool = False
    polls_in_threads: bool = False
    drains_first: bool = False
    upgrade: str = ""


_JAVA: Final = Traits(
    "JAVA", has_own_ids=True, waits_for_retries=True, prefetches=True, drains_first=True
)
_PYTHON: Final = replace(
    _JAVA, language="PYTHON", splits_names=True, may_share_ids=True, splits_fifo_responses=True
)
_NODE_JS: Final = replace(
    _JAVA,
    language="HTTP",
    loses_early_settings=True,
    misreads_backoff=True,
    may_share_client_id=True,
)
_DOTNET: Final = Traits("DOTNET", has_own_ids=True, may_share_client_id=True, prefetches=True)

# A row holds from its version until the next row of its language. So a new release keeps the
# workarounds of the last known one, and a client without a version gets those of the oldest.
_TABLE: Final = (
    replace(_JAVA, drains_first=False, upgrade="rocketmq-client-java 5.0.8"),
    replace(_JAVA, version=(5, 0, 8), loses_early_assignments=True),
    replace(
        _PYTHON, polls_in_threads=True, drains_first=False, upgrade="rocketmq-python-client 5.1.2"
    ),
    replace(_PYTHON, version=(5, 1, 2)),
    # Up to 5.1.3, Go's client reports 5.0.1.
    replace(_JAVA, language="GO", waits_for_retries=False, omits_lite_renewal=True),
    replace(_NODE_JS, drains_first=False, upgrade="rocketmq-client-nodejs 1.0.8"),
    replace(_NODE_JS, version=(1, 0, 8)),
    _DOTNET,
    replace(_DOTNET, version=(5, 2, 1), drains_first=True),
    Traits("CPP", waits_for_retries=True, prefetches=True),
    # It ignores `fifo` in its settings, and each of its workers handles a response in sequence.
    Traits("RUST"),
    Traits("PHP"),
)
_VERSION: Final = re.compile(r"v?([0-9]{1,6})\.([0-9]{1,6})\.([0-9]{1,6})")


@lru_cache(maxsize=64)
def traits_of(language: str, version: str = "") -> Traits:
    """Return the traits for the headers `x-mq-language` and `x-mq-client-version`."""
    found = _VERSION.match(version)
    numbers = tuple(map(int, found.groups())) if found else ()
    rows = (row for row in _TABLE if row.language == language and row.version <= numbers)
    return replace(max(rows, key=lambda row: row.version, default=Traits()), version=numbers)

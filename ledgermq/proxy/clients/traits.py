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
        has_own_ids: it makes a message id for each send. Others make it with the message, which a
            program may send many times.
        may_share_ids: concurrent sends of one message object can have the same id.
        loses_early_settings: it ignores settings that arrive before it has all its routes.
        misreads_backoff: it retries FIFO messages only with an exponential policy, whose seconds
            it reads as milliseconds.
        waits_for_retries: as a FIFO consumer, it starts no later message of a response while it
            retries one.
    """

    language: str = "OTHER"
    version: tuple[int, ...] = ()
    has_own_ids: bool = False
    may_share_ids: bool = False
    loses_early_settings: bool = False
    misreads_backoff: bool = False
    waits_for_retries: bool = False


_JAVA: Final = Traits("JAVA", has_own_ids=True, waits_for_retries=True)
_GO: Final = Traits("GO", has_own_ids=True)
_PYTHON: Final = Traits("PYTHON", has_own_ids=True, may_share_ids=True, waits_for_retries=True)
_NODE: Final = Traits(
    "HTTP",
    has_own_ids=True,
    loses_early_settings=True,
    misreads_backoff=True,
    waits_for_retries=True,
)

# A row holds from its version until the next row of its language. So a new release keeps the
# workarounds of the last known one, and a client without a version gets those of the oldest.
_TABLE: Final = (
    _JAVA,
    _GO,
    _PYTHON,
    _NODE,
    Traits("DOTNET", has_own_ids=True),
    Traits("CPP"),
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

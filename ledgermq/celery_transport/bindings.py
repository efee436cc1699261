"""Matches the messages of exchanges against a queue's bindings. No I/O."""

import re
from collections.abc import Mapping
from typing import Any


class Bindings:
    """The bindings of one queue, as this process has declared them.

    A change replaces the table, so the event loop's thread may read it while another one writes.
    """

    def __init__(self, exchanges: Mapping[str, Mapping[str, Any]]) -> None:
        """`exchanges`: the exchanges that the process has declared, with their types."""
        self._exchanges = exchanges
        self._patterns: dict[tuple[str, str], re.Pattern[str] | None] = {}

    def add(self, exchange: str, key: str, pattern: str | None) -> None:
        """Bind the queue to an exchange with this routing key, or this pattern of keys."""
        compiled = re.compile(pattern) if pattern else None
        self._patterns = {**self._patterns, (exchange, key): compiled}

    def discard(self, exchange: str, key: str) -> None:
        """Remove a binding."""
        self._patterns = {b: p for b, p in self._patterns.items() if b != (exchange, key)}

    @property
    def exchanges(self) -> set[str]:
        """The exchanges that the queue is bound to."""
        return {exchange for exchange, _ in self._patterns}

    def matches(self, exchange: str, key: str) -> bool:
        """Whether a binding matches a message; the publisher need not know the exchange's type."""
        is_fanout = (self._exchanges.get(exchange) or {}).get("type") == "fanout"
        return any(
            bound_to == exchange
            and (is_fanout or (pattern.match(key) is not None if pattern else own_key == key))
            for (bound_to, own_key), pattern in self._patterns.items()
        )

"""Lets a running group work without its new secret until all members have proved it."""

from collections.abc import Callable, Collection


class Rollout:
    """The members that have proved the secret in their last greeting.

    Attributes:
        is_complete: all have, so nodes without the secret are refused from now on.
    """

    def __init__(self, on_complete: Callable[[], None] | None) -> None:
        """`on_complete` stores that; without it, the secret is only offered."""
        self.is_complete = False
        self._on_complete = on_complete
        self._proven: set[str] = set()

    def note(self, node: str, *, is_proven: bool) -> None:
        """Record a greeting."""
        (self._proven.add if is_proven else self._proven.discard)(node)

    def complete_if_proven(self, others: Collection[str]) -> None:
        """End the rollout if all these nodes have proved the secret."""
        if self._on_complete and not self.is_complete and self._proven.issuperset(others):
            self.is_complete = True
            self._on_complete()

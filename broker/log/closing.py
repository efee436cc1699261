"""Stopping several parts, of which some may fail."""

from collections.abc import Awaitable, Callable, Iterable

from ledgermq.base.errors import LedgerMQError


async def close_all(steps: Iterable[Callable[[], Awaitable[None]]]) -> None:
    """Run every step, even if another one fails; then raise the first error."""
    errors: list[Exception] = []
    for step in steps:
        try:
            await step()
        except (LedgerMQError, OSError) as e:
            errors.append(e)
    if errors:
        raise errors[0]

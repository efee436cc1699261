"""Requests that create or update several topics or consumer groups."""

from collections.abc import Awaitable, Callable, Iterable
from typing import TypeVar

from ledgermq.base.errors import PeerError
from ledgermq.base.iteration_limit import IterationLimit, do_all
from ledgermq.remoting.codes import ResponseCode
from ledgermq.remoting.command import RemotingCommand, response

T = TypeVar("T")
# Maximum number of rejections that a response names.
_NAMED = 5


async def put_several(
    items: Iterable[tuple[str, Callable[[], T]]],
    put: Callable[[T], Awaitable[object]],
    iteration: IterationLimit,
) -> RemotingCommand:
    """Store each valid item; a rejected item does not stop the others.

    Args:
        items: the name of each topic or group, and a function that returns its checked settings or
            raises a `PeerError`.
        put: stores settings.
        iteration: the connection's time limit for one loop iteration.

    Returns:
        An error that names the settings that were rejected, if there are any.
    """
    found: list[T] = []
    refused: list[str] = []
    for name, checked in items:
        try:
            found.append(checked())
        except PeerError as e:
            refused.append(f"{name}: {e.remark.removeprefix(f'topic {name}: ')}")
        await iteration.pause()
    await do_all(put, found)
    if not refused:
        return response(ResponseCode.SUCCESS)
    more = f"; and {len(refused) - _NAMED} more" if len(refused) > _NAMED else ""
    return response(
        ResponseCode.INVALID_PARAMETER,
        f"refused: {'; '.join(refused[:_NAMED])}{more}. The other {len(found)} are stored",
    )

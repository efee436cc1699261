"""Requests that create or update several topics or consumer groups."""

from collections.abc import Awaitable, Callable, Iterable

from ledgermq.base import budget
from ledgermq.base.errors import PeerError
from ledgermq.base.tasks import gather
from ledgermq.remoting.codes import ResponseCode
from ledgermq.remoting.command import RemotingCommand, response

# Maximum number of rejections that a response names.
_NAMED = 5
# Maximum number of changes that wait for their commit.
_MAX_PENDING = 100


async def put_several[T](
    items: Iterable[tuple[str, Callable[[], T]]],
    put: Callable[[T], Awaitable[object]],
) -> RemotingCommand:
    """Store each valid item; a rejected item does not stop the others.

    Args:
        items: the name of each topic or group, and a function that returns its checked settings or
            raises a `PeerError`.
        put: stores settings; it may still reject them with code 29.

    Returns:
        An error that names the settings that were rejected, if there are any.
    """
    found: list[tuple[str, T]] = []
    refused: list[str] = []

    def refuse(name: str, error: PeerError) -> None:
        refused.append(f"{name}: {error.remark.removeprefix(f'topic {name}: ')}")

    async def store(name: str, settings: T) -> bool:
        try:
            await put(settings)
        except PeerError as e:
            if e.code != ResponseCode.INVALID_PARAMETER:
                raise
            refuse(name, e)
            return False
        return True

    for name, checked in items:
        try:
            found.append((name, checked()))
        except PeerError as e:
            refuse(name, e)
        await budget.pause()
    stored = 0
    for at in range(0, len(found), _MAX_PENDING):
        stored += sum(await gather(*(store(*one) for one in found[at : at + _MAX_PENDING])))
    if not refused:
        return response(ResponseCode.SUCCESS)
    more = f"; and {len(refused) - _NAMED} more" if len(refused) > _NAMED else ""
    return response(
        ResponseCode.INVALID_PARAMETER,
        f"refused: {'; '.join(refused[:_NAMED])}{more}. The other {stored} are stored",
    )

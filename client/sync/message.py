"""The type of the messages of blocking consumers."""

from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any

from ledgermq.remoting.message import MessageExt as AsyncMessageExt

__all__ = ["MessageExt", "with_blocking_messages"]


if TYPE_CHECKING:
    from typing import override

    class MessageExt(AsyncMessageExt):
        """A message whose methods block: `message.ack()`, without `await`."""

        @override
        def reply(self, body: bytes | str) -> bool: ...  # type: ignore[override]

        @override
        def ack(self) -> None: ...  # type: ignore[override]

else:
    MessageExt = AsyncMessageExt


def with_blocking_messages[**P](
    method: Callable[P, Coroutine[Any, Any, list[AsyncMessageExt]]],
) -> Callable[P, Coroutine[Any, Any, list[Any]]]:
    """Let type checkers accept a method's messages as `sync.MessageExt`.

    The result must stay a list of `ledgermq.MessageExt`, its released type. Lists are invariant,
    so pyright allows both only with `Any`.
    """
    return method

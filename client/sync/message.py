"""The type of the messages of blocking consumers."""

from typing import (
    TYPE_CHECKING,
)

from ledgermq.remoting.message import MessageExt as AsyncMessageExt

__all__ = ["MessageExt"]

if TYPE_CHECKING:
    from ledgermq.base.override import override

    class MessageExt(AsyncMessageExt):
        """A message whose methods block: `message.ack()`, without `await`."""

        @override
        def reply(self, body: bytes | str) -> bool: ...  # type: ignore[override]

        @override
        def ack(self) -> None: ...  # type: ignore[override]

else:
    MessageExt = AsyncMessageExt

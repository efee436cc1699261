"""The type of the messages of blocking consumers."""

from collections.abc import Callable, Coroutine, Iterator, Sequence
from typing import TYPE_CHECKING, Any

from ledgermq.remoting.message import MessageExt as AsyncMessageExt

__all__ = ["MessageExt", "with_blocking_messages"]


if TYPE_CHECKING:
    from typing import SupportsIndex, overload, override

    class MessageExt[V = Any](AsyncMessageExt[V]):
        """A message whose methods block: `message.ack()`, without `await`."""

        @override
        def reply(self, body: bytes | str) -> bool: ...  # type: ignore[override]

        @override
        def ack(self) -> None: ...  # type: ignore[override]

    # Programs annotate the result of `receive` as a list of either `MessageExt`. Lists are
    # invariant, so that needs `Any`. mypy and pyright each need another form to know the items.
    MYPY = False  # mypy takes this name as true
    if MYPY:
        type Messages[V] = list[MessageExt[V] | Any]
    else:

        class _Items[V](Sequence[MessageExt[V]]):
            """The first base, from which `enumerate` and `sorted` take the type of the items."""

        class Messages[V](_Items[V], list[Any]):
            """A list of `MessageExt[V]`."""

            def __iter__(self) -> Iterator[MessageExt[V]]: ...
            def pop(self, index: SupportsIndex = -1, /) -> MessageExt[V]: ...
            @overload
            def __getitem__(self, index: SupportsIndex, /) -> MessageExt[V]: ...
            @overload
            def __getitem__(self, index: slice, /) -> Messages[V]: ...
            def __getitem__(self, index: Any, /) -> Any: ...

else:
    MessageExt = AsyncMessageExt


def with_blocking_messages[**P, V](
    method: Callable[P, Coroutine[Any, Any, list[AsyncMessageExt[V]]]],
) -> Callable[P, Coroutine[Any, Any, Messages[V]]]:
    """Let type checkers accept a method's messages as `sync.MessageExt`."""
    return method

"""Maps request codes to their handlers."""

from collections.abc import Iterator

from .connection import FastPath, Handler
from .errors import CallerError


class ProcessorRegistry:
    """The handlers by request code; each code has one.

    Attributes:
        fast_path: is called before the handlers and may serve any number of the next frames; the
            handlers serve the others. The broker sets `SendFastPath`.
    """

    def __init__(self) -> None:
        self.fast_path: FastPath | None = None
        self._handlers: dict[int, Handler] = {}

    def add(self, code: int, handler: Handler) -> None:
        """Serve `code` by `handler`."""
        if code in self._handlers:
            raise CallerError(f"request code {code} has a handler already")
        self._handlers[code] = handler

    def get(self, code: int) -> Handler | None:
        """The handler of `code`, or None when the code is not served."""
        return self._handlers.get(code)

    def items(self) -> Iterator[tuple[int, Handler]]:
        """All codes with their handlers."""
        yield from self._handlers.items()

"""Maps request codes to their handlers."""

from collections.abc import Iterator

from ledgermq.base.errors import CallerError

from .connection import Connection, FastPath, Handler
from .frame import start_of, starts_of


class ProcessorRegistry:
    """The handlers by request code; each code has one.

    Attributes:
        fast_path: offers frames to the handlers of `add_batched`; None while there are none.
    """

    def __init__(self) -> None:
        self.fast_path: FastPath | None = None
        self._handlers: dict[int, Handler] = {}
        # By the start of a JSON header, up to the first comma.
        self._batched: dict[bytes, FastPath] = {}

    def add(self, code: int, handler: Handler) -> None:
        """Serve `code` by `handler`."""
        if code in self._handlers:
            raise CallerError(f"request code {code} has a handler already")
        self._handlers[code] = handler

    def add_batched(self, code: int, handler: FastPath) -> None:
        """Offer undecoded frames to `handler` whenever the next header starts with `code`.

        `handler` must check each frame that it serves; the handler of `add` gets the others.
        """
        self._batched |= dict.fromkeys(starts_of(code), handler)
        self.fast_path = self._serve_batched

    def _serve_batched(self, connection: Connection, frames: list[bytes], at: int) -> int:
        handler = self._batched.get(start_of(frames[at]))
        return handler(connection, frames, at) if handler else at

    def get(self, code: int) -> Handler | None:
        """The handler of `code`, or None when the code is not served."""
        return self._handlers.get(code)

    def items(self) -> Iterator[tuple[int, Handler]]:
        """All codes with their handlers."""
        yield from self._handlers.items()

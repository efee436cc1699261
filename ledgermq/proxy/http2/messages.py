"""Splits the bytes of a request into length-prefixed gRPC messages."""

from typing import Final

from .call import GrpcError, GrpcStatus

# Whether the message is compressed, and its length in four bytes.
PREFIX_BYTES: Final = 5


class MessageReader:
    """Collects the messages of one stream.

    Attributes:
        size: the length of the unfinished message; 0: none, or its prefix is incomplete.
        is_empty: there is no unfinished message.
    """

    __slots__ = ("_buffer", "_max_bytes", "is_empty", "size")

    def __init__(self, max_bytes: int) -> None:
        self.size = 0
        self.is_empty = True
        self._max_bytes = max_bytes
        self._buffer = bytearray()

    @property
    def received_bytes(self) -> int:
        """The bytes received of the unfinished message, or of its prefix."""
        return len(self._buffer)

    @property
    def missing_bytes(self) -> int:
        """The bytes that are missing of the unfinished message, once its size is known."""
        return self.size - len(self._buffer) if self.size else 0

    def feed(self, data: bytes) -> list[bytes]:
        """Return the messages that are complete with these bytes.

        Raises:
            GrpcError: a message is compressed or too long.
        """
        if self.is_empty and len(data) >= PREFIX_BYTES:
            size = self._read_prefix(data, 0)
            if size == len(data) - PREFIX_BYTES:  # as in nearly all calls
                return [data[PREFIX_BYTES:]]
        self._buffer += data
        messages: list[bytes] = []
        at = 0
        while len(self._buffer) - at >= (self.size or PREFIX_BYTES):
            if not self.size:
                self.size = self._read_prefix(self._buffer, at)
                at += PREFIX_BYTES
                if self.size:
                    continue
            messages.append(bytes(self._buffer[at : at + self.size]))
            at += self.size
            self.size = 0
        del self._buffer[:at]
        self.is_empty = not (self.size or self._buffer)
        return messages

    def _read_prefix(self, data: bytes | bytearray, at: int) -> int:
        if data[at]:
            raise GrpcError(
                GrpcStatus.UNIMPLEMENTED,
                "compressed messages are not supported; turn the compression of gRPC off",
            )
        size = int.from_bytes(data[at + 1 : at + PREFIX_BYTES], "big")
        if size > self._max_bytes:
            raise GrpcError(
                GrpcStatus.RESOURCE_EXHAUSTED,
                f"the message has {size} bytes; at most {self._max_bytes} are allowed",
            )
        return size

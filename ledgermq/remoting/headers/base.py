"""Base class of all headers: reads and writes the ext fields of a command.

Ext fields are sent as text. Harmless deviations are accepted (unknown fields, "1" for a boolean, an
empty text for an optional number). Errors that would otherwise show later are refused: a missing
mandatory field, a number that does not fit Java's type. Fields that upstream declares mandatory but
never reads have a default, because some clients omit them.
"""

from functools import lru_cache
from typing import Annotated, Any, Self

import msgspec
from msgspec.structs import astuple

from ledgermq.base.errors import PeerError, shortened
from ledgermq.compiled import twin_in
from ledgermq.remoting.command import RemotingCommand
from ledgermq.remoting.response_codes import ResponseCode

# Java's int and long. Checked here, because a larger number would only fail when it is packed.
Int32 = Annotated[int, msgspec.Meta(ge=-(2**31), le=2**31 - 1)]
Int64 = Annotated[int, msgspec.Meta(ge=-(2**63), le=2**63 - 1)]
_BOOLEANS = (bool, bool | None)
# Characters of an invalid value that an error quotes.
_QUOTED_CHARS = 100


class Header(msgspec.Struct, kw_only=True, rename="camel", gc=False):
    """Ext fields of one kind of request or reply; subclasses name them.

    Python names are snake_case, wire names camelCase; None means absent.
    """

    @classmethod
    def of(cls, command: RemotingCommand) -> Self:
        """Read the header of a command; faster than `from_ext` while `command.ext` is unused.

        Unknown fields are not checked.

        Raises:
            PeerError: see `from_ext`.
            FrameError: the fields are not an object of plain values.
        """
        if not command.raw_ext:
            return cls.from_ext(command.ext)
        try:
            found: Self = _decoder(cls).decode(command.raw_ext)
        except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
            # Read it again field by field, for leniency and precise errors.
            return cls.from_ext(command.ext)
        return found

    @classmethod
    def from_ext(cls, ext: dict[str, str]) -> Self:
        """Read the ext fields of a command.

        Raises:
            PeerError: a mandatory field is absent, or a value does not fit its type.
        """
        try:
            return msgspec.convert(ext, cls, strict=False)
        except msgspec.ValidationError:
            return msgspec.convert(_readable_fields(cls, ext), cls, strict=False)

    def to_ext(self) -> dict[str, str]:
        """Return the ext fields to send, without None."""
        return as_texts(self.__struct_encode_fields__, astuple(self))


@twin_in("_properties")
def as_texts(names: tuple[str, ...], values: tuple[object, ...]) -> dict[str, str]:
    """Return each name with its value as an ext field has it, without None."""
    ext: dict[str, str] = {}
    for name, value in zip(names, values, strict=False):
        if type(value) is str:
            ext[name] = value
        elif type(value) is bool:
            ext[name] = "true" if value else "false"
        elif value is not None:
            ext[name] = str(value)
    return ext


@lru_cache(maxsize=256)
def _decoder(cls: type[Header]) -> msgspec.json.Decoder[Any]:
    return msgspec.json.Decoder(cls, strict=False)


def _readable_fields(cls: type[Header], ext: dict[str, str]) -> dict[str, Any]:
    """Read the fields of `cls` without empty optional numbers; errors name the invalid field."""
    fields: dict[str, Any] = {}
    for field in msgspec.structs.fields(cls):
        value = ext.get(field.encode_name)
        if value is None:
            if field.required:
                raise _refusal(cls, field.encode_name, "is missing")
            continue
        try:
            fields[field.encode_name] = msgspec.convert(value, field.type, strict=False)
        except msgspec.ValidationError as e:
            if field.type in _BOOLEANS:
                fields[field.encode_name] = False  # as in Java
            elif value or field.required:
                quoted = shortened(value, _QUOTED_CHARS)
                raise _refusal(cls, field.encode_name, f"cannot be {quoted!r}: {e}") from e
    return fields


def _refusal(cls: type[Header], field: str, problem: str) -> PeerError:
    return PeerError(ResponseCode.SYSTEM_ERROR, f"{cls.__name__}: field '{field}' {problem}")

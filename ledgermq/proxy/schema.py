"""Message classes of RocketMQ's gRPC service, made from the table in schema.txt at import.

They are in a descriptor pool of their own: a program may load an official client beside them.
"""

import re
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Final

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from google.protobuf.message import DecodeError

from .status import Code, Refusal

# Limits requests that carry no message body: parsed, a request can be 30 times as large.
_MAX_REQUEST_BYTES: Final = 1 << 20
_PACKAGE: Final = "ledgermq"
_FIELD: Final = re.compile(r"(\w+):(\d+)(\*?)(\w+)")
_Field = descriptor_pb2.FieldDescriptorProto
_SCALARS: Final = {
    "i": _Field.TYPE_INT64,
    "t": _Field.TYPE_BOOL,
    "f": _Field.TYPE_FLOAT,
    "s": _Field.TYPE_STRING,
    "b": _Field.TYPE_BYTES,
}


def _load(text: str) -> SimpleNamespace:
    file = descriptor_pb2.FileDescriptorProto(name="schema", package=_PACKAGE, syntax="proto2")
    lines = [line for line in text.splitlines() if line and not line.startswith("#")]
    for line in "\n".join(lines).replace("\n ", " ").splitlines():
        name, *fields = line.split()
        message = file.message_type.add(name=name)
        for field in fields:
            _add_field(message, field)
    pool = descriptor_pool.DescriptorPool()
    pool.Add(file)
    names = [message.name for message in file.message_type]
    found = {name: pool.FindMessageTypeByName(f"{_PACKAGE}.{name}") for name in names}
    return SimpleNamespace(**{n: message_factory.GetMessageClass(d) for n, d in found.items()})


def _add_field(message: descriptor_pb2.DescriptorProto, text: str) -> None:
    match = _FIELD.fullmatch(text)
    assert match is not None, text
    name, number, repeated, kind = match.groups()
    field = message.field.add(
        name=name,
        number=int(number),
        label=_Field.LABEL_REPEATED if repeated else _Field.LABEL_OPTIONAL,
        type=_SCALARS.get(kind, _Field.TYPE_MESSAGE),
    )
    if kind not in _SCALARS:
        field.type_name = f".{_PACKAGE}.{kind}"
    elif repeated and kind == "i":
        field.options.packed = True


# The classes, as `pb.SendMessageRequest`; their fields are only known at run time.
pb: Any = _load(Path(__file__).with_name("schema.txt").read_text("utf-8"))


def parse(name: str, data: bytes) -> Any:
    """Parse a client's request of the class `name`.

    Raises:
        Refusal: it is malformed or too large.
    """
    if len(data) > _MAX_REQUEST_BYTES and name != "SendMessageRequest":
        reason = f"the {name} has {len(data)} bytes; the limit is {_MAX_REQUEST_BYTES}"
        raise Refusal(Code.BAD_REQUEST, reason)
    try:
        return getattr(pb, name).FromString(data)
    except DecodeError as e:
        raise Refusal(Code.BAD_REQUEST, f"the request cannot be read: {e}") from e


def to_ms(time: Any) -> int:
    """Return the milliseconds of a `Time`."""
    return int(time.seconds) * 1000 + int(time.nanos) // 1_000_000


def set_ms(time: Any, ms: int) -> None:
    """Set a `Time` to milliseconds."""
    time.seconds, time.nanos = ms // 1000, ms % 1000 * 1_000_000

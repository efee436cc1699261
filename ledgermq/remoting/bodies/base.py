"""Base class of all bodies: decodes and encodes JSON.

Bodies are written as compact JSON without None (the Go client cannot read spaces); for old clients
with keys as fastjson writes them. Both forms are read, and any field may be absent or null.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import ClassVar, Self, cast

import msgspec

from ledgermq.base.errors import PeerError
from ledgermq.remoting import fastjson
from ledgermq.remoting.response_codes import ResponseCode

# Most values of a body after its references are expanded.
_MAX_VALUES = 100_000
# Limit of the estimated memory of a decoded body. A frame full of "{}," would take 60 times its
# size; one full of subscriptions or topics stays below the limit.
MAX_DECODED_BYTES = 128 << 20
_OBJECT_BYTES, _VALUE_BYTES = 256, 64
# Most rows in one part of `encode_parts`: some milliseconds of work.
PART_ROWS = 200
# These are encoded as they are.
_SCALARS = frozenset({str, int, float, bool})


class Body(msgspec.Struct, kw_only=True, rename="camel", gc=False):
    """A JSON body; subclasses name the fields, each with a default.

    Python names are snake_case, wire names camelCase; None means absent. A body is a tree without
    cycles, so the garbage collector need not visit the thousands of rows that it may have.
    """

    # Class of the keys, by wire name of the map, at any depth. Such keys are sent as JSON text;
    # Java sends them as objects.
    struct_keys: ClassVar[Mapping[str, type[msgspec.Struct]]] = {}
    # Whether no field, at any depth, may be None or has struct keys. Then msgspec encodes the body
    # as `plain` would, in a fiftieth of the time.
    always_plain: ClassVar[bool] = False

    @classmethod
    def decode(cls, body: bytes) -> Self:
        """Decode a body; an empty one gives all defaults.

        Raises:
            PeerError: not JSON, a value of the wrong type, or more than `MAX_DECODED_BYTES`.
        """
        body = body or b"{}"
        check_size(cls, body)
        if not cls.struct_keys and b'"$ref"' not in body:
            try:
                return msgspec.json.decode(body, type=cls, strict=False)
            except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
                pass  # Maybe the dialect, or a client's deviation: use the slow parser.
        tree = fastjson.loads(body)
        try:
            if b'"$ref"' in body and not fastjson.size_within(tree, _MAX_VALUES):
                raise refusal(cls, f"references to more than {_MAX_VALUES} values")
            if cls.struct_keys or b"null" in body:
                tree = _tidy(tree, cls.struct_keys)
            return msgspec.convert(cls.adapt(tree), cls, strict=False)
        except (msgspec.DecodeError, RecursionError) as e:
            raise refusal(cls, str(e)) from e

    @classmethod
    def adapt(cls, tree: object) -> object:
        """Convert deviations of some clients to the usual form; nulls are removed before."""
        return tree

    def encode(self, *, standard: bool = True) -> bytes:
        """Encode the body; not `standard`: keys without quotes, `{0:"ip:port"}`.

        `RemotingCommand.reads_standard_json` tells which form a client expects.
        """
        return self._encoder(standard=standard)(self)

    @property
    def is_long(self) -> bool:
        """Whether it has more than `PART_ROWS`, so that others should be served meanwhile."""
        return _count_rows(self) > PART_ROWS

    def encode_parts(self, *, standard: bool = True) -> Iterator[bytes]:
        """`encode` a long body in parts, so that a server can do other work between them.

        The tables in the body must not change meanwhile.
        """
        return _parts(self, self._encoder(standard=standard))

    def _encoder(self, *, standard: bool) -> Callable[[object], bytes]:
        if self.always_plain and standard:
            return msgspec.json.encode
        return lambda value: msgspec.json.encode(plain(value, standard=standard))


def check_size(cls: type[msgspec.Struct], body: bytes) -> None:
    """Refuse a body that would need more than `MAX_DECODED_BYTES`."""
    decoded_bytes = body.count(b"{") * _OBJECT_BYTES + body.count(b",") * _VALUE_BYTES
    if decoded_bytes > MAX_DECODED_BYTES:
        raise refusal(cls, f"it needs {decoded_bytes} bytes, more than {MAX_DECODED_BYTES}")


def refusal(cls: type[msgspec.Struct], problem: str) -> PeerError:
    """Make the error for a body that cannot be decoded as `cls`."""
    return PeerError(ResponseCode.SYSTEM_ERROR, f"body is not a {cls.__name__}: {problem}")


def plain(value: object, *, standard: bool = True) -> object:
    """Convert to dicts and lists with wire names and without None; see `Body.encode`."""
    # Scalars are not passed on: a table has millions of them.
    if isinstance(value, msgspec.Struct):
        return {
            wire: item if type(item) in _SCALARS else plain(item, standard=standard)
            for wire, item in _fields(value)
        }
    if isinstance(value, dict):
        if not standard:
            return _unquoted(value)
        return {
            _plain_key(key): item if type(item) in _SCALARS else plain(item)
            for key, item in value.items()
        }
    if isinstance(value, list | set | frozenset | tuple):
        return [
            item if type(item) in _SCALARS else plain(item, standard=standard) for item in value
        ]
    return value


def _fields(value: msgspec.Struct) -> Iterator[tuple[str, object]]:
    """The fields that are set, by wire name."""
    for name, wire in zip(value.__struct_fields__, value.__struct_encode_fields__, strict=True):
        item = getattr(value, name)
        if item is not None and item is not msgspec.UNSET:
            yield wire, item


def _parts(value: object, encode: Callable[[object], bytes]) -> Iterator[bytes]:
    """Encode a struct, map or list in parts of at most `PART_ROWS`, or of one row."""
    is_list = not isinstance(value, msgspec.Struct | dict)
    yield b"[" if is_list else b"{"
    comma, rows = b"", 0
    part: dict[object, object] = {}
    for key, item in _items(value):
        size = _count_rows(item)
        if part and rows + size > PART_ROWS:
            yield comma + _inner(part, encode, is_list=is_list)
            comma, rows, part = b",", 0, {}
        if size <= PART_ROWS:
            part[key] = item
            rows += size
            continue
        yield comma if is_list else comma + encode({key: 0})[1:-2]
        yield from _parts(item, encode)
        comma = b","
    if part:
        yield comma + _inner(part, encode, is_list=is_list)
    yield b"]" if is_list else b"}"


def _inner(
    part: dict[object, object], encode: Callable[[object], bytes], *, is_list: bool
) -> bytes:
    """Encode some items without the brackets around them."""
    return encode(list(part.values()) if is_list else part)[1:-1]


def _items(value: object) -> Iterable[tuple[object, object]]:
    if isinstance(value, msgspec.Struct):
        return _fields(value)
    return value.items() if isinstance(value, dict) else enumerate(cast(Iterable[object], value))


def _count_rows(value: object) -> int:
    """Count the maps, lists and structs in a value, itself included; stop above `PART_ROWS`."""
    if isinstance(value, msgspec.Struct):
        found: Iterable[object] = [getattr(value, name) for name in value.__struct_fields__]
    elif isinstance(value, dict | list | set | frozenset | tuple):
        if len(value) > PART_ROWS:
            return len(value)
        found = value.values() if isinstance(value, dict) else value
    else:
        return 1
    rows = 1
    for item in found:
        if item and type(item) not in _SCALARS:
            rows += _count_rows(item)
            if rows > PART_ROWS:
                break
    return rows


def _plain_key(key: object) -> object:
    return msgspec.json.encode(key).decode() if isinstance(key, msgspec.Struct) else key


def _unquoted(table: dict[object, object]) -> msgspec.Raw:
    """Encode a map whose keys are written like values."""
    encode = msgspec.json.encode
    pairs = (
        encode(key) + b":" + encode(plain(item, standard=False)) for key, item in table.items()
    )
    return msgspec.Raw(b"{" + b",".join(pairs) + b"}")


def _tidy(tree: object, struct_keys: Mapping[str, type[msgspec.Struct]]) -> object:
    """Remove nulls (Java's "not set") and decode struct keys, at any depth."""
    # Recurse only into containers, because there may be a million plain values.
    if isinstance(tree, list):
        return [
            _tidy(item, struct_keys) if isinstance(item, list | dict) else item
            for item in tree
            if item is not None
        ]
    if not isinstance(tree, dict):
        return tree
    tidy: dict[str, object] = {}
    for key, value in tree.items():
        if isinstance(value, list | dict):
            clean = _tidy(value, struct_keys)
            key_type = struct_keys.get(key)
            if key_type is not None and isinstance(clean, dict):
                table = cast(dict[str, object], clean)
                clean = {msgspec.json.decode(k, type=key_type): v for k, v in table.items()}
            tidy[key] = clean
        elif value is not None:
            tidy[key] = value
    return tidy

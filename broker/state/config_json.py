"""The JSON of config/*.json: written in upstream's layout, read from every version. No I/O.

Upstream's writer (fastjson) indents by tabs, sorts the fields of an object by name, and writes
integer keys without quotes. We write the quotes, so that every JSON tool can read the files;
upstream reads both.
"""

import codecs
import json
import re
from collections.abc import Iterator, Mapping
from functools import cache
from types import MappingProxyType
from typing import Any, Final, cast

import msgspec

from ledgermq.remoting import fastjson
from ledgermq.remoting.bodies.base import PART_ROWS, plain

# A string, or an integer key without quotes, which standard JSON does not allow.
_BARE_KEY = re.compile(r'"(?:[^"\\]|\\.)*"|(?P<before>[{,]\s*)(?P<key>-?\d+)(?=\s*:)', re.DOTALL)

# Java brokers up to 4.9 write in the encoding of their system. It is not guessed: a damaged byte
# would become part of a name.
_NOT_UTF8 = "not UTF-8; if a Java broker wrote it so, convert it: iconv -f GB18030 -t UTF-8"

_NOTHING: Final[Mapping[str, Any]] = MappingProxyType({})


class BrokenJsonError(ValueError):
    """The file is damaged; the text names line and byte."""


def pretty(value: object, more: Mapping[str, Any] = _NOTHING) -> bytes:
    """Encode structs, maps and single values; the keys of a map are strings, or all integers.

    Args:
        value: the document. An iterator of pairs stands for a map; it may yield None between them.
        more: further fields of its structs, in objects named as in the document.
    """
    return b"".join(pretty_parts(value, more))


def pretty_parts(value: object, more: Mapping[str, Any] = _NOTHING) -> Iterator[bytes]:
    """`pretty`, with a part for each row of the document's tables, or each item of a long row."""
    return map(str.encode, _parts(value, "", more))


def _parts(value: object, tabs: str, more: Mapping[str, Any]) -> Iterator[str]:
    if isinstance(value, msgspec.Struct):
        value = _fields(value, more)
    if not isinstance(value, dict | Iterator):
        yield _scalar(value)
        return
    inner, before = tabs + "\t", "{"
    for pair in value.items() if isinstance(value, dict) else value:
        if pair is None:
            yield ""
            continue
        key, item = pair
        # Upstream writes the queues of a topic on one line.
        lead = "" if isinstance(key, int) else f"\n{inner}"
        head, before = f"{before}{lead}{_scalar(str(key))}:", ","
        if isinstance(item, str | int):
            yield head + _scalar(item)
        elif tabs and not (isinstance(item, dict) and len(item) > PART_ROWS):
            yield head + "".join(_parts(item, inner, more.get(key, _NOTHING)))
        else:
            yield head
            yield from _parts(item, inner, more.get(key, _NOTHING))
    yield "{}" if before == "{" else f"\n{tabs}}}"


def _scalar(value: object) -> str:
    if not isinstance(value, str | int):
        return json.dumps(plain(value), ensure_ascii=False)
    # Five times as fast as `json.dumps`, and a table has hundreds of thousands.
    return msgspec.json.encode(value).decode()


def _fields(value: msgspec.Struct, more: Mapping[str, Any]) -> dict[str, object]:
    """The fields of a struct that are set, sorted by name as in upstream's files."""
    fields = {wire: getattr(value, name) for wire, name in _names(type(value))}
    if more:
        fields = dict(sorted({**more, **fields}.items()))
    return {wire: item for wire, item in fields.items() if item not in (None, msgspec.UNSET)}


@cache
def _names(cls: type[msgspec.Struct]) -> list[tuple[str, str]]:
    """The names of the fields, in the file and in the struct, sorted by the former."""
    return sorted(zip(cls.__struct_encode_fields__, cls.__struct_fields__, strict=True))


def read(data: bytes) -> dict[str, object]:
    """Decode a file that holds one object; a byte-order mark is ignored.

    Raises:
        BrokenJsonError: the file is damaged.
    """
    data = data.removeprefix(codecs.BOM_UTF8)
    try:
        text = data.decode()
    except UnicodeDecodeError as e:
        raise _broken(data, e.start, _NOT_UTF8) from e
    quoted = _BARE_KEY.sub(_quote, text)
    try:
        tree = json.loads(quoted, object_pairs_hook=_refuse_duplicates)
        if '"$ref"' in text:
            # Upstream writes a reference when a map occurs a second time.
            tree = fastjson.loads(quoted)
    except json.JSONDecodeError as e:
        at = _position_before_quoting(text, e.pos)
        raise _broken(data, len(text[:at].encode()), e.msg) from e
    except fastjson.FastJsonError as e:
        raise BrokenJsonError(e.remark) from e
    except RecursionError as e:
        raise BrokenJsonError("nested too deeply") from e
    if not isinstance(tree, dict):
        raise _broken(data, 0, "not a JSON object")
    return cast(dict[str, object], tree)


def _quote(match: re.Match[str]) -> str:
    return match[0] if match["key"] is None else f'{match["before"]}"{match["key"]}"'


def _refuse_duplicates(pairs: list[tuple[str, object]]) -> dict[str, object]:
    found = dict(pairs)
    if len(found) < len(pairs):
        names = [name for name, _ in pairs]
        repeated = next(name for name in names if names.count(name) > 1)
        raise BrokenJsonError(f"{repeated!r} occurs twice in one object")
    return found


def _position_before_quoting(text: str, at: int) -> int:
    """The position in `text` of the position `at` in the text with quoted keys."""
    added = 0
    for match in _BARE_KEY.finditer(text):
        if match["key"] is not None:
            if match.start("key") + added >= at:
                break
            added += 2
    return min(at - added, len(text))


def broken_row(data: bytes, key: str, problem: str) -> BrokenJsonError:
    """The error about an unusable row, with the line of its key."""
    at = data.find(json.dumps(key, ensure_ascii=False).encode())
    problem = f"{key!r}: {problem}"
    return _broken(data, at, problem) if at >= 0 else BrokenJsonError(problem)


def _broken(data: bytes, at: int, problem: str) -> BrokenJsonError:
    line = data.count(b"\n", 0, at) + 1
    return BrokenJsonError(f"line {line}, byte {at}: {problem}")

"""Reads the JSON dialect of Java's fastjson 1.x, and whatever fastjson accepts of other clients.

The dialect has integer keys without quotes, objects as keys, and references such as
`{"$ref": "$.a[0]"}` to objects of the same document. `bodies.base` writes both forms.
Source: docs/internals/upstream/remoting.md §3. In files that people write it also has comments,
names without quotes, texts in single quotes, and commas that separate nothing.

Text comes from users: bytes that are not UTF-8 become U+FFFD and an escaped half of a surrogate
pair becomes "?", both as in Java.

An object key becomes its compact standard JSON text with sorted names, e.g.
'{"brokerName":"b","queueId":0,"topic":"t"}'; an integer key becomes its digits. No I/O.
"""

import json
import re
from collections.abc import Iterator
from typing import cast

import msgspec

from ledgermq.base.errors import PeerError

from .response_codes import ResponseCode

# The parser is recursive; no valid body is nested deeper.
MAX_DEPTH = 64
# Most values of a document in the dialect: this slow parser blocks the event loop.
MAX_VALUES = 100_000

_BLANK = re.compile(r"(?:[ \t\r\n\0]+|//[^\n]*|/\*.*?\*/)*", re.DOTALL)
_STRING = re.compile(r'"[^"\\]*(?:\\.[^"\\]*)*"' + "|" + r"'[^'\\]*(?:\\.[^'\\]*)*'", re.DOTALL)
_NAME = re.compile(r"[A-Za-z_$][\w$]*", re.ASCII)
_NUMBER = re.compile(r"-?\d{1,400}(\.\d{1,400})?([eE][+-]?\d{1,5})?", re.ASCII)
_INTEGER = re.compile(r"-?\d{1,20}", re.ASCII)
_STEP = re.compile(r"\.([^.\[]+)|\[(\d{1,9})\]", re.ASCII)
_WORDS = {"true": True, "false": False, "null": None}


class FastJsonError(PeerError):
    """Text that is neither standard JSON nor fastjson's dialect."""

    def __init__(self, problem: str, at: int) -> None:
        super().__init__(ResponseCode.SYSTEM_ERROR, f"not JSON: {problem} at character {at}")


def loads(data: bytes | str) -> object:
    """Parse a document: first as standard JSON, which is fast, then in the dialect.

    A reference is replaced by the object that it names. References to an enclosing object ("@",
    "..", "$") make the result cyclic; check it with `size_within` before a recursive walk.

    Raises:
        FastJsonError: invalid, nested deeper than `MAX_DEPTH`, an unknown reference, or more than
            `MAX_VALUES` values in the dialect.
    """
    text = _text(data)
    try:
        root = cast(object, msgspec.json.decode(text))
    except msgspec.DecodeError, RecursionError:
        # Either the dialect or invalid; then this parser reports the position.
        root = _Parser(text).document()
    if '"$ref"' in text:
        _resolve_references(root)
    return root


def size_within(tree: object, limit: int) -> bool:
    """Return whether a walk that follows all references visits at most `limit` values.

    A short document with references can expand to billions of values, or be cyclic.
    """
    left = limit
    stack = [tree]
    while stack:
        value = stack.pop()
        left -= 1
        if left < 0:
            return False
        stack.extend(item for _, item in _items(value))
    return True


def _text(data: bytes | str) -> str:
    return _without_surrogates(data) if isinstance(data, str) else data.decode(errors="replace")


def _without_surrogates(text: str) -> str:
    """Replace halves of surrogate pairs, which cannot be encoded as UTF-8."""
    return text.encode(errors="replace").decode()


class _Parser:
    """Parses one document; `_at` is the position of the next character."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._at = 0
        self._depth = 0
        self._left = MAX_VALUES
        self._in_key = False

    def document(self) -> object:
        root = self._value()
        if self._peek():
            raise self._error("extra text after the document")
        return root

    def _error(self, problem: str) -> FastJsonError:
        return FastJsonError(problem, self._at)

    def _peek(self) -> str:
        """Skip blanks and return the next character without consuming it; "" at the end."""
        self._at = cast(re.Match[str], _BLANK.match(self._text, self._at)).end()
        return self._text[self._at : self._at + 1]

    def _take(self, wanted: str) -> bool:
        if self._peek() != wanted:
            return False
        self._at += 1
        return True

    def _value(self) -> object:
        self._left -= 1
        if self._left < 0:
            raise self._error(f"more than {MAX_VALUES} values")
        match self._peek():
            case "{":
                return self._object()
            case "[":
                return self._array()
            case '"' | "'":
                return self._string()
            case _:
                return self._word_or_number()

    def _enter(self) -> None:
        self._at += 1
        self._depth += 1
        if self._depth > MAX_DEPTH:
            raise self._error(f"nested deeper than {MAX_DEPTH}")

    def _ends(self, bracket: str, *, is_first: bool) -> bool:
        """Go to the next item, or behind the bracket that ends the container."""
        while self._take(","):
            is_first = True
        if self._take(bracket):
            return True
        if not is_first:
            raise self._error(f"',' or '{bracket}' expected")
        return False

    def _object(self) -> dict[str, object]:
        self._enter()
        items: dict[str, object] = {}
        while not self._ends("}", is_first=not items):
            key = self._key()
            if not self._take(":"):
                raise self._error("':' expected")
            items[key] = self._value()
        self._depth -= 1
        return items

    def _key(self) -> str:
        first = self._peek()
        if first in {'"', "'"}:
            return self._string()
        if first == "{":
            return self._object_key()
        found = _INTEGER.match(self._text, self._at) or _NAME.match(self._text, self._at)
        if found is None:
            raise self._error("key expected")
        self._at = found.end()
        return found.group()

    def _object_key(self) -> str:
        if self._in_key:
            # The escapes of nested texts would double with each level.
            raise self._error("object key inside an object key")
        self._in_key = True
        key = self._object()
        self._in_key = False
        return json.dumps(key, sort_keys=True, separators=(",", ":"), ensure_ascii=False)

    def _array(self) -> list[object]:
        self._enter()
        items: list[object] = []
        while not self._ends("]", is_first=not items):
            items.append(self._value())
        self._depth -= 1
        return items

    def _string(self) -> str:
        found = _STRING.match(self._text, self._at)
        if found is None:
            raise self._error("unterminated text")
        literal = found.group()
        if literal[0] == "'":
            inner = literal[1:-1].replace("\\'", "'")
            literal = '"' + re.sub(r'(\\.)|"', lambda m: m[1] or '\\"', inner) + '"'
        if "\\" in literal:
            try:
                text = _without_surrogates(json.loads(literal, strict=False))
            except json.JSONDecodeError as e:
                raise self._error("text with an invalid escape") from e
        else:
            text = literal[1:-1]
        self._at = found.end()
        return text

    def _word_or_number(self) -> object:
        for word, value in _WORDS.items():
            if self._text.startswith(word, self._at):
                self._at += len(word)
                return value
        found = _NUMBER.match(self._text, self._at)
        if found is None:
            raise self._error("value expected")
        self._at = found.end()
        if found[1] or found[2]:
            return float(found[0])
        return int(found[0])


# --- references -------------------------------------------------------------------------------

# The containers around a value, innermost first; None outside the root.
_Chain = tuple[object, "_Chain"] | None


def _items(container: object) -> list[tuple[str | int, object]]:
    if isinstance(container, dict):
        return list(container.items())
    if isinstance(container, list):
        return list(enumerate(container))
    return []


def _reference(value: object) -> str | None:
    if isinstance(value, dict) and len(value) == 1:
        path = value.get("$ref")
        return path if isinstance(path, str) else None
    return None


def _resolve_references(root: object) -> None:
    """Replace every reference by the object that it names."""
    found: list[tuple[object, str | int, object]] = []
    stack: list[tuple[object, _Chain]] = [(root, None)]
    while stack:
        container, around = stack.pop()
        chain = (container, around)
        for key, value in _items(container):
            path = _reference(value)
            if path is None:
                stack.append((value, chain))
            else:
                found.append((container, key, _target(path, root, chain)))
    # Replace them only now, so that no path leads through another reference.
    for container, key, value in found:
        container[key] = value  # type: ignore[index]


def _target(path: str, root: object, chain: tuple[object, _Chain]) -> object:
    if path == "@":
        return chain[0]
    if path == ".." and chain[1] is not None:
        return chain[1][0]
    value = root
    for step in _steps(path):
        try:
            value = value[step]  # type: ignore[index]
        except (KeyError, IndexError, TypeError) as e:
            raise FastJsonError(f"reference {path!r} names nothing", 0) from e
    if _reference(value) is not None:
        raise FastJsonError(f"reference {path!r} names another reference", 0)
    return value


def _steps(path: str) -> Iterator[str | int]:
    """'$.a.b[0]' -> 'a', 'b', 0."""
    at = 1
    while path[:1] == "$" and at < len(path):
        step = _STEP.match(path, at)
        if step is None:
            break
        yield int(step[2]) if step[1] is None else step[1]
        at = step.end()
    if path[:1] != "$" or at < len(path):
        raise FastJsonError(f"reference {path!r} is not a path", 0)

"""The operators of SQL92 filters, with the rules of RocketMQ's `filter` module.

Properties are texts. A comparison converts them to the type of the other side: `a > 5` reads `a` as
a whole number of 32 bits, `a > 5.0` as a decimal one. If that is impossible the whole filter fails,
and the message does not match. An absent property is None, which stands for "unknown" as in SQL.
"""

import operator
import re
from collections.abc import Callable, Collection, Mapping, Sequence

Value = str | int | float | bool | None
Evaluate = Callable[[Mapping[str, str]], Value]

_INTEGER = re.compile(r"[+-]?\d+")
_DECIMAL = re.compile(
    r"[+-]?(?:NaN|Infinity|(?:\d+\.?\d*|\.\d+)(?:[eE][+-]?\d+)?[dDfF]?)", re.ASCII
)
# Characters that Java's String.trim removes.
_JAVA_BLANKS = "".join(map(chr, range(0x21)))
_INT32, _INT64 = 1 << 31, 1 << 63
# No longer text is in range, and int() refuses very long ones.
_MAX_INTEGER_CHARS = 38

COMPARISONS: Mapping[str, Callable[[int, int], bool]] = {
    ">": operator.gt,
    ">=": operator.ge,
    "<": operator.lt,
    "<=": operator.le,
}
TEXT_SEARCHES: Mapping[str, Callable[[str, str], bool]] = {
    "CONTAINS": operator.contains,
    "STARTSWITH": str.startswith,
    "ENDSWITH": str.endswith,
}


class MistypedValueError(Exception):
    """A property's text cannot be compared with the other side; the message does not match."""


def any_of(parts: Sequence[Evaluate]) -> Evaluate:
    """`OR`: unknown when no part is true and one is unknown."""
    return _decided_by(parts, decisive=True)


def all_of(parts: Sequence[Evaluate]) -> Evaluate:
    """`AND`: unknown when no part is false and one is unknown."""
    return _decided_by(parts, decisive=False)


def _decided_by(parts: Sequence[Evaluate], *, decisive: bool) -> Evaluate:
    def evaluate(properties: Mapping[str, str]) -> Value:
        outcome: Value = not decisive
        for part in parts:
            value = part(properties)
            if value is decisive:
                return value
            if value is None:
                outcome = None
        return outcome

    return evaluate


def negated(condition: Evaluate) -> Evaluate:
    """`NOT`; also `<>` of an equality."""

    def evaluate(properties: Mapping[str, str]) -> Value:
        value = condition(properties)
        return None if value is None else not value

    return evaluate


def minus(number: Evaluate) -> Evaluate:
    """The sign `-`; unknown for all but numbers."""

    def evaluate(properties: Mapping[str, str]) -> Value:
        value = number(properties)
        return -value if isinstance(value, int | float) and not isinstance(value, bool) else None

    return evaluate


def is_present(name: str) -> Evaluate:
    """A property in place of a condition: false, as no text is a boolean, or unknown."""
    return lambda properties: False if name in properties else None


def is_null(left: Evaluate) -> Evaluate:
    """`IS NULL`."""
    return lambda properties: left(properties) is None


def equals(left: Evaluate, right: Evaluate) -> Evaluate:
    """`=`; unknown when only the left side is."""

    def evaluate(properties: Mapping[str, str]) -> Value:
        first, second = left(properties), right(properties)
        if first is None or second is None:
            return True if first is second else None if first is None else False
        return compare(first, second) == 0

    return evaluate


def ordered(left: Evaluate, right: Evaluate, accepts: Callable[[int, int], bool]) -> Evaluate:
    """`>`, `>=`, `<` or `<=`; two texts are compared as decimal numbers."""

    def evaluate(properties: Mapping[str, str]) -> Value:
        first, second = left(properties), right(properties)
        if first is None or second is None:
            return None
        if isinstance(first, str) and isinstance(second, str):
            first, second = _decimal(first), _decimal(second)
        return accepts(compare(first, second), 0)

    return evaluate


def one_of(name: str, texts: Collection[str], *, wanted: bool) -> Evaluate:
    """`IN`, or `NOT IN` with `wanted=False`."""
    choices = frozenset(texts)

    def evaluate(properties: Mapping[str, str]) -> Value:
        text = properties.get(name)
        return None if text is None else (text in choices) is wanted

    return evaluate


def searched(
    left: Evaluate, search: Callable[[str, str], bool], part: str, *, wanted: bool
) -> Evaluate:
    """`CONTAINS`, `STARTSWITH`, `ENDSWITH`, or their `NOT`; false for an absent or empty text."""

    def evaluate(properties: Mapping[str, str]) -> Value:
        text = left(properties)
        return isinstance(text, str) and part != "" and search(text, part) is wanted

    return evaluate


def compare(left: str | float, right: str | float) -> int:
    """Return 0 when both are equal, a negative number when `left` is smaller, else a positive one.

    Values that have no order, such as a boolean and a number, count as smaller.

    Raises:
        MistypedValueError: a text does not have the type of the other side.
    """
    if isinstance(left, str):
        if isinstance(right, str):
            return (left > right) - (left < right)
        left = _as_type_of(right, left)
    elif isinstance(right, str):
        if isinstance(left, bool):
            raise MistypedValueError
        right = _as_type_of(left, right)
    if (type(left) is bool) is not (type(right) is bool) or left < right:
        return -1
    # Java's order: NaN is above all other numbers.
    return 1 if left > right else (left != left) - (right != right)  # noqa: PLR0124


def _as_type_of(other: float, text: str) -> float:
    if type(other) is not int:
        return text.lower() == "true" if type(other) is bool else _decimal(text)
    if len(text) <= _MAX_INTEGER_CHARS and (text.isdecimal() or _INTEGER.fullmatch(text)):
        value, limit = int(text), _INT32 if -_INT32 <= other < _INT32 else _INT64
        if -limit <= value < limit:
            return value
    raise MistypedValueError


def _decimal(text: str) -> float:
    text = text.strip(_JAVA_BLANKS)
    if _DECIMAL.fullmatch(text) is None:
        raise MistypedValueError
    return float(text if text.endswith("Infinity") else text.rstrip("dDfF"))

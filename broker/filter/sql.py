"""Compiles SQL92 filters: the grammar of RocketMQ's `filter` module."""

import math
import re
from collections.abc import Mapping
from functools import lru_cache
from typing import NamedTuple

from ledgermq.base.errors import PeerError
from ledgermq.remoting.codes import ResponseCode

from . import operators as op

# condition   = and { OR and }
# and         = equality { AND equality }
# equality    = comparison { ("=" | "<>") comparison | IS [NOT] NULL }
# comparison  = unary { (">" | ">=" | "<" | "<=") unary | [NOT] BETWEEN unary AND unary
#               | [NOT] IN "(" text { "," text } ")"
#               | [NOT] (CONTAINS | STARTSWITH | ENDSWITH) text }
# unary       = ("+" | "-" | NOT) unary | number | text | TRUE | FALSE | NULL | property
#               | "(" condition ")"

# Limits of what one filter can cost; other clients wait while it is compiled or evaluated.
MAX_CHARS = 64 << 10
MAX_COMPARISONS = 1000
# Nested parentheses and signs: each takes about six calls of the parser.
MAX_DEPTH = 100
_EXCERPT_CHARS = 40
_MAX_LONG = (1 << 63) - 1
_TOKEN = re.compile(
    r"""(?P<blank> (?: [ \t\n\r\f] | --[^\r\n]* | /\*.*?\*/ )+ )
    | (?P<decimal> (?: \d+\.\d* | \.\d+ ) (?: e[+-]?\d+ )? | \d+e[+-]?\d+ )
    | (?P<integer> 0 | [1-9]\d*l? )
    | (?P<text> '(?: '' | [^'] )*+' )
    | (?P<name> [a-z_$][a-z0-9_$]* )
    | (?P<sign> <> | <= | >= | [=<>(),+-] )""",
    re.IGNORECASE | re.VERBOSE | re.DOTALL | re.ASCII,
)
_WORDS = frozenset(
    ("NOT", "AND", "OR", "BETWEEN", "IN", "TRUE", "FALSE", "NULL", "IS", *op.TEXT_SEARCHES)
)
_CONSTANTS: Mapping[str, bool | None] = {"TRUE": True, "FALSE": False, "NULL": None}
_LOGIC = (("OR", op.any_of), ("AND", op.all_of))


class Filter:
    """A compiled filter.

    Attributes:
        comparisons: their number, a measure of its cost.
    """

    def __init__(self, evaluate: op.Evaluate, comparisons: int) -> None:
        self._evaluate = evaluate
        self.comparisons = comparisons

    def matches(self, properties: Mapping[str, str]) -> bool:
        """Whether a message with these properties is wanted."""
        try:
            return self._evaluate(properties) is True
        except op.MistypedValueError:
            return False


def filter_of(expression: str, kind: str | None, *, sql_enabled: bool) -> Filter | None:
    """The filter of a subscription; None: it filters by tags.

    Args:
        expression: its text.
        kind: its expression type.
        sql_enabled: the setting `enablePropertyFilter`.

    Raises:
        PeerError: the type is not served, or see `compile_filter`.
    """
    kind = (kind or "TAG").upper()
    if kind == "TAG":
        return None
    if kind != "SQL92" or not sql_enabled:
        raise PeerError(
            ResponseCode.SYSTEM_ERROR,
            f"The broker does not support consumer to filter message by {kind}",
        )
    return compile_filter(expression)


@lru_cache(maxsize=256)
def compile_filter(expression: str) -> Filter:
    """Compile a filter; the last ones are remembered.

    Raises:
        PeerError: with the code for unreadable subscriptions and the place of the mistake.
    """
    if len(expression) > MAX_CHARS:
        raise _refusal(f"it has {len(expression)} characters; the limit is {MAX_CHARS}")
    parser = _Parser(expression)
    return Filter(parser.parse(), parser.comparisons)


def _unquoted(literal: str) -> str:
    return literal[1:-1].replace("''", "'")


def _refusal(problem: str) -> PeerError:
    return PeerError(ResponseCode.SUBSCRIPTION_PARSE_FAILED, f"invalid SQL92 filter: {problem}")


class _Token(NamedTuple):
    """A word, a sign or a literal.

    Attributes:
        kind: the name of its group in `_TOKEN`; reserved words and signs are their own kind.
        at: its first character, from 0.
    """

    kind: str
    text: str
    at: int


class _Node(NamedTuple):
    """A part of a filter.

    Attributes:
        name: the name of a property.
        is_constant: it is a literal with this `value`.
        is_condition: it is true, false or unknown.
    """

    evaluate: op.Evaluate
    at: int
    name: str = ""
    is_constant: bool = False
    value: op.Value = None
    is_condition: bool = False


class _Parser:
    """Parses one filter.

    Attributes:
        comparisons: their number so far.
    """

    def __init__(self, expression: str) -> None:
        self._expression = expression
        self._tokens = iter(self._split())
        self._next = next(self._tokens)
        self._depth = 0
        self.comparisons = 0

    def _split(self) -> list[_Token]:
        found: list[_Token] = []
        at, end = 0, len(self._expression)
        while at < end:
            match = _TOKEN.match(self._expression, at)
            if match is None:
                unclosed = self._expression.startswith(("'", "/*"), at)
                raise self._error(at, "the end of this is missing" if unclosed else "unexpected")
            kind, text = match.lastgroup or "", match[0]
            if kind == "sign":
                kind = text
            elif kind == "name" and text.upper() in _WORDS:
                kind = text.upper()
            if kind != "blank":
                found.append(_Token(kind, text, at))
            at = match.end()
        return [*found, _Token("end", "", end)]

    def parse(self) -> op.Evaluate:
        """Compile the whole expression."""
        node = self._logic()
        if self._next.kind != "end":
            raise self._error(self._next.at, "expected AND, OR, a comparison or the end")
        return self._condition(node)

    # --- tokens -------------------------------------------------------------------------------

    def _take(self, *kinds: str) -> _Token | None:
        """Return the next token and go on, if it is one of these kinds."""
        token = self._next
        if token.kind not in kinds:
            return None
        self._next = next(self._tokens, token)
        return token

    def _expect(self, kind: str, what: str) -> _Token:
        token = self._take(kind)
        if token is None:
            raise self._error(self._next.at, f"expected {what}")
        return token

    def _text(self) -> str:
        return _unquoted(self._expect("text", "a text in single quotes").text)

    def _error(self, at: int, problem: str) -> PeerError:
        rest = self._expression[at : at + _EXCERPT_CHARS]
        where = f"at character {at + 1}, {rest!r}" if rest else "at its end"
        return _refusal(f"{where}: {problem}")

    def _deeper(self, at: int) -> None:
        self._depth += 1
        if self._depth > MAX_DEPTH:
            raise self._error(at, f"nested more than {MAX_DEPTH} times")

    def _compare(self, left: _Node, at: int) -> None:
        """Count a comparison; one of a comparison's result is nested as well."""
        self.comparisons += 1
        if self.comparisons > MAX_COMPARISONS:
            raise self._error(at, f"more than {MAX_COMPARISONS} comparisons; IN (…) counts as one")
        if left.is_condition:
            self._deeper(at)

    # --- grammar ------------------------------------------------------------------------------

    def _logic(self, level: int = 0) -> _Node:
        if level == len(_LOGIC):
            return self._equality()
        word, combine = _LOGIC[level]
        first = self._logic(level + 1)
        if self._next.kind != word:
            return first
        parts = [self._condition(first)]
        while self._take(word):
            parts.append(self._condition(self._logic(level + 1)))
        return _Node(combine(parts), first.at, is_condition=True)

    def _equality(self) -> _Node:
        left = self._comparison()
        while sign := self._take("=", "<>", "IS"):
            self._compare(left, sign.at)
            if sign.kind == "IS":
                is_not = self._take("NOT")
                self._expect("NULL", "NULL or NOT NULL")
                test = op.is_null(left.evaluate)
            else:
                right = self._comparison()
                self._check_equality(left, right)
                is_not = sign if sign.kind == "<>" else None
                test = op.equals(left.evaluate, right.evaluate)
            left = _Node(op.negated(test) if is_not else test, left.at, is_condition=True)
        return left

    def _comparison(self) -> _Node:
        left = self._unary()
        while True:
            at = self._next.at
            if sign := self._take(*op.COMPARISONS):
                test = self._ordered(left, sign.kind, self._unary())
            else:
                is_not = self._take("NOT")
                word = self._take("BETWEEN", "IN", *op.TEXT_SEARCHES)
                if word is None:
                    if is_not:
                        raise self._error(self._next.at, "expected IN, BETWEEN or CONTAINS")
                    return left
                test = self._word(left, word.kind, wanted=not is_not)
            self._compare(left, at)
            left = _Node(test, left.at, is_condition=True)

    def _word(self, left: _Node, word: str, *, wanted: bool) -> op.Evaluate:
        if word == "BETWEEN":
            return self._between(left, wanted=wanted)
        if word == "IN":
            if not left.name:
                raise self._error(left.at, "IN needs a property on its left")
            self._expect("(", "(")
            texts = [self._text()]
            while self._take(","):
                texts.append(self._text())
            self._expect(")", "a comma or )")
            return op.one_of(left.name, texts, wanted=wanted)
        return op.searched(left.evaluate, op.TEXT_SEARCHES[word], self._text(), wanted=wanted)

    def _between(self, left: _Node, *, wanted: bool) -> op.Evaluate:
        low = self._unary()
        self._expect("AND", "AND and the upper limit")
        high = self._unary()
        if not wanted:
            return op.any_of([self._ordered(left, "<", low), self._ordered(left, ">", high)])
        test = op.all_of([self._ordered(left, ">=", low), self._ordered(left, "<=", high)])
        if (
            low.value is not None
            and high.value is not None
            and op.compare(high.value, low.value) < 0
        ):
            raise self._error(low.at, "the lower limit is above the upper one")
        return test

    def _unary(self) -> _Node:
        token = self._take("+", "-", "NOT", "(", "integer", "decimal", "text", "name", *_CONSTANTS)
        if token is None:
            raise self._error(self._next.at, "expected a property, a number or a text in quotes")
        if token.kind not in {"+", "-", "NOT", "("}:
            return self._value(token)
        self._deeper(token.at)
        inner = self._logic() if token.kind == "(" else self._unary()
        if token.kind == "(":
            self._expect(")", ")")
        self._depth -= 1
        if token.kind == "-":
            return _Node(op.minus(inner.evaluate), token.at)
        if token.kind == "NOT":
            return _Node(op.negated(self._condition(inner)), token.at, is_condition=True)
        return inner

    def _value(self, token: _Token) -> _Node:
        text, at = token.text, token.at
        if token.kind == "name":
            return _Node(lambda properties: properties.get(text), at, name=text)
        value: op.Value
        if token.kind in _CONSTANTS:
            value = _CONSTANTS[token.kind]
        elif token.kind == "text":
            value = _unquoted(text)
        elif token.kind == "decimal":
            value = float(text)
        else:
            digits = text.rstrip("lL")
            value = int(digits) if len(digits) <= len(str(_MAX_LONG)) else _MAX_LONG + 1
        if value == math.inf or (isinstance(value, int) and value > _MAX_LONG):
            raise self._error(at, "the number is too large")
        is_condition = token.kind in _CONSTANTS
        return _Node(lambda _: value, at, is_constant=True, value=value, is_condition=is_condition)

    # --- types --------------------------------------------------------------------------------

    def _condition(self, node: _Node) -> op.Evaluate:
        if node.is_condition:
            return node.evaluate
        if node.name:
            return op.is_present(node.name)
        raise self._error(node.at, "this is a value where a condition is expected")

    def _ordered(self, left: _Node, sign: str, right: _Node) -> op.Evaluate:
        for side in (left, right):
            is_text = side.is_constant and isinstance(side.value, str)
            if side.is_condition or is_text:
                raise self._error(side.at, f"{sign} and BETWEEN compare numbers only")
        return op.ordered(left.evaluate, right.evaluate, op.COMPARISONS[sign])

    def _check_equality(self, left: _Node, right: _Node) -> None:
        for side in (left, right):
            if side.is_constant and side.value is None:
                raise self._error(side.at, "write IS NULL or IS NOT NULL")
        if left.is_constant and left.is_condition and right.is_constant and not right.is_condition:
            raise self._error(right.at, "a boolean cannot be equal to this")

"""SQL92 filters: grammar, absent and mistyped properties, errors. Source: `filter` of RocketMQ."""

import pytest

from ledgermq.base.errors import PeerError
from ledgermq.broker.filter.sql import (
    MAX_CHARS,
    MAX_COMPARISONS,
    MAX_DEPTH,
    compile_filter,
)

MESSAGE = {"a": "10", "b": "north", "c": "1.5", "t": "true", "q": "it's", "big": "3000000000"}


@pytest.mark.parametrize(
    ("expression", "is_wanted"),
    [
        # Comparisons with numbers: the property is converted to the type of the number.
        ("a > 5", True),
        ("a > 10", False),
        ("a >= 10 and a <= 10", True),
        ("a < 10", False),
        ("5 < a", True),
        ("a = 10", True),
        ("10 = a", True),
        ("a = 10.0", True),
        ("a <> 10", False),
        ("a <> 11", True),
        ("a > -5", True),
        ("a > +5", True),
        ("-a < 5", False),  # the sign is for numbers only
        ("a > 5L", True),
        ("c > 1", False),  # "1.5" is no whole number
        ("c > 1.0", True),
        ("c > 1.", True),
        ("c > .1e1", True),
        ("c > 1e0", True),
        ("big > 5", False),  # 5 has 32 bits
        ("big > 5000000000", False),
        ("big < 5000000000", True),
        ("a > c", True),
        ("a > b", False),
        ("a = c", False),
        ("b > 5", False),
        ("1 = 1", True),
        ("1 = 1.0", True),
        # Texts and booleans.
        ("b = 'north'", True),
        ("b = 'North'", False),
        ("b <> 'south'", True),
        ("q = 'it''s'", True),
        ("t = TRUE", True),
        ("t <> true", False),
        ("a = false", True),  # each text but "true" is false
        ("true = t", False),  # not converted on this side
        ("t = 1", False),
        ("true", True),
        ("false", False),
        ("null", False),
        ("a", False),
        ("not a", True),
        ("not gone", False),
        # Absent properties are unknown.
        ("gone = 'x'", False),
        ("gone <> 'x'", False),
        ("not (gone = 'x')", False),
        ("a <> gone", True),
        ("gone = missing", True),
        ("gone > 5", False),
        ("gone > 5 or a = 10", True),
        ("gone > 5 and a = 10", False),
        ("not (gone > 5 and a = 11)", True),
        ("not (gone > 5 or a = 11)", False),
        ("gone is null", True),
        ("a is null", False),
        ("a IS NOT NULL", True),
        ("gone IS NOT NULL", False),
        # A value that cannot be converted ends the whole filter, unless it is decided before.
        ("b = 5 or a = 10", False),
        ("a = 10 or b = 5", True),
        ("a = 11 and b = 5", False),
        # Ranges, lists, parts of texts.
        ("a between 5 and 10", True),
        ("a between 11 and 12", False),
        ("a not between 11 and 12", True),
        ("a not between 5 and 10", False),
        ("a between 5 and c", False),
        ("b in ('south', 'north')", True),
        ("b in ('south')", False),
        ("b not in ('south')", True),
        ("gone not in ('south')", False),
        ("b contains 'ort'", True),
        ("b not contains 'ort'", False),
        ("b startswith 'no'", True),
        ("b not startswith 'th'", True),
        ("b endswith 'th'", True),
        ("b contains ''", False),
        ("b not contains ''", False),
        ("gone not contains 'x'", False),
        ("'north' contains 'or'", True),
        # Precedence, words in any case, blanks, comments.
        ("a = 10 or a = 11 and b = 'x'", True),
        ("(a = 10 or a = 11) and b = 'x'", False),
        ("not a = 10", False),  # NOT belongs to `a`
        ("not (a = 11)", True),
        ("(a = 10) = true", True),
        ("(a) in ('10')", True),
        ("A > 5", False),  # names have upper and lower case
        ("\ta\n>/* 6 */5 -- or more", True),
    ],
)
def test_filter(expression: str, is_wanted: bool) -> None:
    assert compile_filter(expression).matches(MESSAGE) is is_wanted


@pytest.mark.parametrize(
    ("text", "expression", "is_wanted"),
    [
        (" 1e1f ", "v = 10.0", True),
        ("NaN", "v > 1e300", True),
        ("-Infinity", "v < 0.0", True),
        ("1_0", "v = 10", False),
        ("0x10", "v = 16", False),
        ("9" * 10_000, "v > 5", False),
        ("+7", "v = 7", True),
        ("2147483648", "v >= 2147483647", False),
        ("-2147483648", "v < 0", True),
    ],
)
def test_numbers_are_read_as_java_does(text: str, expression: str, is_wanted: bool) -> None:
    assert compile_filter(expression).matches({"v": text}) is is_wanted


@pytest.mark.parametrize(
    ("expression", "problem"),
    [
        ("", "at its end: expected a property"),
        ("a >", "at its end: expected a property"),
        ("a > > 5", "at character 5, '> 5': expected a property"),
        ("a like 'x%'", "at character 3, \"like 'x%'\": expected AND, OR, a comparison"),
        ("a > 5)", "at character 6, ')': expected AND"),
        ("(a > 5", "at its end: expected )"),
        ("a = 'x", 'at character 5, "\'x": the end of this is missing'),
        ("a = 5 /* x", "at character 7, '/* x': the end of this is missing"),
        ("a == 5", "at character 4, '= 5': expected a property"),
        ("a % 5", "at character 3, '% 5': unexpected"),
        ("a = 007", "at character 6, '07': expected AND"),
        ("a > 'x'", "at character 5, \"'x'\": > and BETWEEN compare numbers only"),
        ("a > true", "compare numbers only"),
        ("a between 'a' and 'b'", "compare numbers only"),
        ("a between 7 and 5", "at character 11, '7 and 5': the lower limit is above"),
        ("a = null", "at character 5, 'null': write IS NULL"),
        ("true = 5", "at character 8, '5': a boolean"),
        ("5", "at character 1, '5': this is a value"),
        ("a = 5 and 'x'", "at character 11"),
        ("5 in ('x')", "IN needs a property"),
        ("a in (5)", "at character 7, '5)': expected a text in single quotes"),
        ("a in ('5'", "at its end: expected a comma or )"),
        ("a contains b", "expected a text in single quotes"),
        ("a not > 5", "expected IN, BETWEEN or CONTAINS"),
        ("a is 5", "expected NULL or NOT NULL"),
        ("a > 9223372036854775808", "at character 5, '9223372036854775808': the number is too"),
        ("a > " + "9" * 5000, "the number is too large"),
        ("a > 1e999", "the number is too large"),
        ("(" * 5000 + "a > 5" + ")" * 5000, f"nested more than {MAX_DEPTH} times"),
        ("a = 5" + " or a = 5" * MAX_COMPARISONS, f"more than {MAX_COMPARISONS} comparisons"),
        ("a = 5" + " = true" * 5000, f"nested more than {MAX_DEPTH} times"),
        ("a contains 'x'" + " contains 'x'" * 4000, f"nested more than {MAX_DEPTH} times"),
        ("a = '" + "x" * MAX_CHARS + "'", f"the limit is {MAX_CHARS}"),
    ],
)
def test_mistakes_are_named_with_their_place(expression: str, problem: str) -> None:
    with pytest.raises(PeerError) as caught:
        compile_filter(expression)
    assert caught.value.code == 23
    assert problem in caught.value.remark


def test_long_and_nested_filters() -> None:
    many = " or ".join(f"a = {n}" for n in range(MAX_COMPARISONS))
    assert compile_filter(many).matches({"a": "999"})
    texts = ",".join(f"'{n}'" for n in range(5000))
    assert compile_filter(f"a in ({texts})").matches({"a": "4999"})
    deep = "not (" * (MAX_DEPTH // 2) + "a = 5" + ")" * (MAX_DEPTH // 2)
    assert compile_filter(deep).matches({"a": "5"})

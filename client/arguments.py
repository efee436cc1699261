"""Checks of arguments that several clients take: name servers, numbers, times, functions."""

import inspect
import warnings
from collections.abc import Callable
from datetime import datetime, timedelta
from math import inf, isnan
from typing import Any, SupportsFloat

from ledgermq.base.net.addresses import is_ip, split_name_servers, without_brackets

from .errors import InvalidArgument, WrongType

Seconds = float | timedelta

# The name server of clients and tools, if nothing names one.
DEFAULT_ADDRESS = "localhost:9876"
MAX_INT32, MAX_INT64 = 2**31 - 1, 2**63 - 1
# 31 years, which stand for any longer time.
_LONGEST_S = 1e9
# The end of the year 9999. Microseconds and nanoseconds since 1970 are beyond it.
LAST_MS = 253_402_400_000_000
# As seconds since 1970 these are 2001 to 5138, as milliseconds some days of 1970.
_SECONDS_NOT_MS = range(10**9, 10**11)


def name_servers(text: str, source: str) -> list[str]:
    """Return the addresses in a list of name servers, see `split_name_servers`.

    Raises:
        InvalidArgument: one is not host:port, or there is none; the error names the source.
    """
    try:
        addresses = split_name_servers(text)
    except ValueError as e:
        problem, _, next_step = str(e).partition(". ")
        raise InvalidArgument(f"{source} {problem}", next_step) from None
    for address in addresses:
        host = without_brackets(address.rpartition(":")[0])
        if ":" in host and not is_ip(host):
            raise InvalidArgument(f"{source} holds the host {host!r}", "Write a name or IP address")
    if not addresses:
        raise InvalidArgument(
            f"no name server in {source}", "Write host:port, on this machine 127.0.0.1:9876"
        )
    return addresses


def _number(name: str, value: object, next_step: str) -> float:
    """Return a real number of any type as a float, which may be infinite."""
    if not isinstance(value, SupportsFloat):
        raise WrongType(f"{name} of type {type(value).__name__}", next_step)
    try:
        number = float(value)
    except OverflowError:
        return inf if value > 0 else -inf  # type: ignore[operator]
    if isnan(number):
        raise InvalidArgument(f"{name}={value}", next_step)
    return number


def whole_number(name: str, value: Any, least: int, most: int = MAX_INT32) -> int:
    """Return a whole number of any type as an int.

    Raises:
        InvalidArgument: it is out of range, has a fraction, or is no number.
    """
    if type(value) is int and least <= value <= most:
        return value
    next_step = f"Give a whole number from {least:,} to {most:,}"
    number = _number(name, value, next_step)
    if not (number.is_integer() and least <= int(value) <= most):
        raise InvalidArgument(f"{name}={number:.15g}", next_step)
    return int(value)


def count_limit(name: str, value: Any, least: int = 1, most: int = MAX_INT32) -> int:
    """Like `whole_number`, for an upper bound. `most` is never reached, and stands for any more."""
    if type(value) is not int and _number(name, value, "Give a whole number") > most:
        return most
    return whole_number(name, min(value, most), least, most)


def to_seconds(name: str, value: Seconds) -> float:
    """Return a duration in seconds, which may be negative or infinite.

    Args:
        name: the argument's name, for the error.
        value: what the program gave.

    Raises:
        InvalidArgument: for example a str, or NaN.
    """
    if isinstance(value, timedelta):
        return value.total_seconds()
    if type(value) is int and abs(value) < _LONGEST_S:
        return value
    return _number(name, value, "Give seconds as a number, or a timedelta")


def to_ms(name: str, value: Seconds, most_s: float = inf) -> int:
    """Return a duration above 0 in ms; for the other arguments see `to_seconds`."""
    seconds = to_seconds(name, value)
    if not 0 < seconds <= most_s:
        next_step = "Give seconds above 0" + (f", up to {most_s:,g}" if most_s < inf else "")
        raise InvalidArgument(f"{name} of {seconds} s", next_step)
    return max(1, int(min(seconds, _LONGEST_S) * 1000))


def to_wait_ms(name: str, value: Seconds) -> int:
    """Return in ms how long to wait for a message; a time below 0 is over, as in asyncio."""
    return int(min(max(to_seconds(name, value), 0), _LONGEST_S) * 1000)


def checked_ms(name: str, time: Any, rounded: Callable[[float], int] = int) -> int:
    """Return a datetime or a number in ms since 1970, at least 0; warn if it looks like seconds.

    Raises:
        InvalidArgument: it is no number, or not one of milliseconds.
    """
    if isinstance(time, datetime):  # `timestamp` fails for `datetime.min` and `datetime.max`
        if not 1969 <= time.year < 9999:
            return 0 if time.year < 1969 else LAST_MS
        return max(rounded(time.timestamp() * 1000), 0)
    next_step = "Give a datetime, or milliseconds since 1970"
    number = _number(name, time, next_step)
    if not 0 <= number <= LAST_MS:
        raise InvalidArgument(f"{name}={number:.15g}", next_step)
    if int(number) in _SECONDS_NOT_MS:
        warnings.warn(
            f"{name}={time} is a time in 1970. Give milliseconds, not seconds, or a datetime",
            RuntimeWarning,
            stacklevel=3,
        )
    return rounded(number)


def check_functions(**functions: object) -> None:
    """Check arguments that are functions or None.

    Raises:
        WrongType: for example a module, `json` instead of `json.loads`.
    """
    for name, function in functions.items():
        if function is not None and not callable(function):
            kind = type(function).__name__
            raise WrongType(f"{name} of type {kind}", "Give a function, for example json.loads")


async def result_of(outcome: object) -> object:
    """Return the result of a program's function, which may be a coroutine function.

    A coroutine that it returns without `await` runs too, because it has the actual work.
    """
    if inspect.isawaitable(outcome):
        outcome = await outcome
    while inspect.iscoroutine(outcome) and outcome.cr_frame is not None:  # not finished
        outcome = await outcome
    return outcome


def pause_s(name: str, pause: Seconds, most_s: float = inf) -> float:
    """Return a duration of 0 or more in seconds; for the other arguments see `to_seconds`."""
    seconds = to_seconds(name, pause)
    if not 0 <= seconds <= most_s:
        next_step = f"0 to {most_s:,g}" if most_s < inf else "0 or more"
        raise InvalidArgument(f"{name}={seconds}", f"Give seconds, {next_step}")
    return seconds

"""Checks of arguments that several clients take: name servers, durations, times, functions."""

import inspect
import warnings
from datetime import timedelta
from numbers import Number
from typing import Any

from ledgermq.base.net.addresses import is_ip, split_name_servers, without_brackets

from .errors import InvalidArgument, WrongType

Seconds = float | timedelta

# The name server of clients and tools, if nothing names one.
DEFAULT_ADDRESS = "localhost:9876"
_LONGEST_S = 1e9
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


def to_seconds(name: str, value: Seconds) -> float:
    """Return a duration in seconds.

    Args:
        name: the argument's name, for the error.
        value: what the program gave.

    Raises:
        WrongType: for example a str.
    """
    if isinstance(value, timedelta):
        return value.total_seconds()
    if not isinstance(value, float | int | Number):
        raise WrongType(
            f"{name} of type {type(value).__name__}", "Give seconds as a number, or a timedelta"
        )
    return value


def to_ms(name: str, value: Seconds, *, least_ms: int = 1) -> int:
    """Return a timeout in ms, `least_ms` or more; for the other arguments see `to_seconds`."""
    return max(least_ms, int(min(to_seconds(name, value), _LONGEST_S) * 1000))


def checked_ms(name: str, time: Any) -> int:
    """Return a time in ms since 1970; warn if it looks like seconds.

    Raises:
        WrongType: it is no number.
    """
    if not isinstance(time, int | float):
        kind = type(time).__name__
        raise WrongType(f"{name} of type {kind}", "Give a datetime, or milliseconds since 1970")
    if int(time) in _SECONDS_NOT_MS:
        warnings.warn(
            f"{name}={time} is a time in 1970. Give milliseconds, not seconds, or a datetime",
            RuntimeWarning,
            stacklevel=3,
        )
    return int(time)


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


def pause_s(name: str, pause: Seconds) -> float:
    """Return a duration of 0 or more in seconds; for the arguments see `to_seconds`."""
    seconds = to_seconds(name, pause)
    if not seconds >= 0:
        raise InvalidArgument(f"{name}={seconds}", "Give seconds, 0 or more")
    return seconds

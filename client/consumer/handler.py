"""Checks of a handler and its result, so that a slip does not acknowledge a message."""

import inspect
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import Future
from functools import lru_cache, partial
from types import CodeType, FunctionType, MethodType
from typing import Any

from ledgermq.base.logger import get_logger
from ledgermq.client.arguments import Seconds, count_limit, to_seconds, whole_number
from ledgermq.client.decisions import Decision, combined, forget_names
from ledgermq.client.errors import InvalidArgument, WrongType
from ledgermq.remoting.message import MessageExt

log = get_logger(__name__)

_GENERATOR_REFUSED = "a handler with `yield`, whose body a call does not run", "Remove the yield"

# Upstream's maxReconsumeTimes: after so many failures a message goes to %DLQ%group.
MAX_RETRIES = 16

type Handler[V = Any] = Callable[[MessageExt[V]], Awaitable[object] | object]
# The argument of a handler's function.
Subject = MessageExt | list[MessageExt]


def check_handler(handler: Any) -> None:
    """Raise if the handler cannot be called: each message would fail.

    Raises:
        WrongType: for example `run(handle())` instead of `run(handle)`, no parameter, or `yield`.
    """
    if not callable(handler):
        kind = type(handler).__name__
        raise WrongType(f"a handler of type {kind}", "Give the function itself, as in run(handle)")
    code = _code_of(handler)
    is_awaitable = code is not None and code.co_flags & inspect.CO_ITERABLE_COROUTINE
    if _has_yield(handler) and not is_awaitable:
        raise WrongType(*_GENERATOR_REFUSED)
    try:
        inspect.signature(handler).bind(None)
    except ValueError:  # a function of C without a signature
        return
    except TypeError as e:
        raise WrongType(
            f"a handler that cannot be called with a message: {e}", "Write def handle(message)"
        ) from e


def checked_concurrency(concurrency: Any, limit: int = 1_000_000) -> int:
    """Return the argument `concurrency` of a consumer, a whole number up to `limit`."""
    return whole_number("concurrency", concurrency, 1, limit)


def checked_retries(max_retries: Any) -> int:
    """Return the argument `max_retries` of a consumer; brokers accept no more than 31 bits."""
    return count_limit("max_retries", max_retries, 0)


def handler_timeout_s(timeout: Seconds | None) -> float | None:
    """Return the checked argument `handler_timeout` of a consumer."""
    seconds = None if timeout is None else to_seconds("handler_timeout", timeout)
    if seconds is not None and not seconds > 0:
        raise InvalidArgument(f"handler_timeout={seconds}", "Give seconds above 0")
    return seconds


def check_outcome(handler: object, outcome: object, subject: Subject | None = None) -> None:
    """Raise if what a handler has returned must not acknowledge its message.

    Raises:
        Decision: the handler has returned it or its class, or for a batch a list with some.
        WrongType: its own body has not run, because a decorator or a class hides its `yield`.
    """
    if isinstance(subject, list) and isinstance(outcome, list | tuple):
        _check_list(handler, outcome)
    if isinstance(outcome, Decision):
        raise outcome
    if isinstance(outcome, type) and issubclass(outcome, Decision):
        raise outcome()
    pending = _pending_code(outcome)
    if pending is not None and pending is _code_of(handler):
        raise WrongType(*_GENERATOR_REFUSED)
    is_doubtful = isinstance(outcome, Exception | Future | FunctionType | MethodType)
    if outcome is False or is_doubtful or pending is not None:
        name = getattr(handler, "__qualname__", type(handler).__qualname__)
        _warn_of(name, "False" if outcome is False else f"a {type(outcome).__name__}")


def _check_list(handler: object, outcome: Sequence[Any]) -> None:
    if unstarted := [each for each in outcome if _is_unstarted(each)]:
        for coroutine in unstarted:
            coroutine.close()
        raise WrongType("a list of coroutines that have not run", "Await them in the handler")
    decisions = []
    for each in filter(None, outcome):
        try:
            check_outcome(handler, each)
        except Decision as decision:
            decisions.append(decision)
    if decisions:
        result = combined(decisions)
        # As from `gather(…, return_exceptions=True)`: a message without a name has failed too.
        if any(isinstance(e, BaseException) and not isinstance(e, Decision) for e in outcome):
            forget_names(result)
        raise result


def _is_unstarted(outcome: Any) -> bool:
    is_coroutine = inspect.iscoroutine(outcome)
    return is_coroutine and inspect.getcoroutinestate(outcome) == inspect.CORO_CREATED


def _has_yield(function: object) -> bool:
    return inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function)


def _code_of(handler: Any) -> CodeType | None:
    """Return the body of a handler, behind a `partial`, decorators or `__call__`."""
    function = handler.func if isinstance(handler, partial) else handler
    function = inspect.unwrap(function, stop=_has_yield)
    return getattr(function if inspect.isroutine(function) else function.__call__, "__code__", None)


def _pending_code(outcome: object) -> CodeType | None:
    """Return the body of a generator with work left. That of `Executor.map` only collects."""
    if inspect.isasyncgen(outcome) and outcome.ag_frame is not None:
        return outcome.ag_code
    if (
        inspect.isgenerator(outcome)
        and inspect.getgeneratorstate(outcome) == inspect.GEN_CREATED
        and "/concurrent/futures/" not in outcome.gi_code.co_filename
    ):
        return outcome.gi_code
    return None


@lru_cache(maxsize=100)
def _warn_of(name: str, result: str) -> None:
    log.warning(
        "the handler %s has returned %s, which acknowledges its message like any result. Finish the"
        " work before returning. To get a message again, raise Retry()",
        name,
        result,
    )

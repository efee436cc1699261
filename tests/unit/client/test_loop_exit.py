"""Detecting whether a loop was left by `break` or `return`, or by an exception."""

import asyncio
import concurrent.futures
import contextlib
import sys
from collections.abc import Callable
from itertools import count, islice, takewhile
from types import CodeType

import pytest

from ledgermq.client.consumer.handlers.loop_exit import Outcome, outcome_of


class Watched:
    """An endless iterable whose iterators record how their loop was left."""

    def __init__(self) -> None:
        self.left: list[bool] = []

    def __iter__(self) -> Watcher:
        return Watcher(self.left, sys._getframe(1).f_code)

    def __aiter__(self) -> Watcher:
        return Watcher(self.left, sys._getframe(1).f_code)


class Watcher:
    def __init__(self, left: list[bool], loop_code: CodeType) -> None:
        self._left = left
        self._loop_code = loop_code
        self._last = 1000

    def __iter__(self) -> Watcher:
        return self

    def __next__(self) -> int:
        self._last += 1
        return self._last

    async def __anext__(self) -> int:
        return 1

    def __del__(self) -> None:
        self._left.append(outcome_of(self._last, self._loop_code) is Outcome.FINISHED)


def fail() -> None:
    raise ValueError


async def afail() -> None:
    raise ValueError


async def by_break(source: Watched) -> None:
    async for _ in source:
        break


async def by_break_in_with(source: Watched) -> None:
    async for _ in source:
        try:
            with contextlib.nullcontext():
                break
        finally:
            len("")


async def by_break_after_a_caught_error(source: Watched) -> None:
    async for _ in source:
        try:
            fail()
        except ValueError:
            break


async def by_return(source: Watched) -> int:
    async for number in source:
        return number
    return 0


async def by_bare_return(source: Watched) -> None:
    async for _ in source:
        return


async def by_return_in_with(source: Watched) -> int:
    async for number in source:
        async with contextlib.AsyncExitStack():
            return number
    return 0


async def by_sync_break(source: Watched) -> None:
    for _ in source:
        break


async def by_islice(source: Watched) -> None:
    for _ in islice(source, 2):
        pass


async def by_zip(source: Watched) -> None:
    for _number, _item in zip(range(2), source, strict=False):
        pass


async def by_comprehension(source: Watched) -> list[str]:
    return [str(item) for item in islice(source, 2)]


async def by_zip_that_drops_an_item(source: Watched) -> None:
    for _item, _number in zip(source, range(2), strict=False):
        pass


async def by_takewhile(source: Watched) -> None:
    numbers = count()
    for _ in takewhile(lambda _: next(numbers) < 2, source):
        pass


async def by_error_in_map(source: Watched) -> None:
    numbers = iter([1, 0])
    for _ in islice(map(lambda item: item // next(numbers), source), 5):  # noqa: C417
        pass


async def by_raise_in_islice(source: Watched) -> None:
    for _ in islice(source, 1):
        fail()


async def by_raise(source: Watched) -> None:
    async for _ in source:
        raise ValueError


async def by_call(source: Watched) -> None:
    async for _ in source:
        fail()


async def by_await(source: Watched) -> None:
    async for _ in source:
        await afail()


async def by_raise_in_finally(source: Watched) -> None:
    async for _ in source:
        try:
            len("")
        finally:
            fail()


async def by_raise_in_with(source: Watched) -> None:
    async for _ in source:
        with contextlib.nullcontext():
            fail()


async def by_operator(source: Watched) -> None:
    async for number in source:
        if number / 0:
            pass


async def by_cancellation(source: Watched) -> None:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(0):
            async for _ in source:
                await asyncio.Event().wait()


async def by_sync_raise(source: Watched) -> None:
    for _ in source:
        raise ValueError


Way = Callable[[Watched], object]


@pytest.mark.parametrize(
    "way",
    [
        by_break,
        by_break_in_with,
        by_break_after_a_caught_error,
        by_return,
        by_bare_return,
        by_return_in_with,
        by_sync_break,
        by_islice,
        by_zip,
        by_comprehension,
    ],
    ids=lambda w: w.__name__,
)
async def test_detects_normal_exit(way):
    source = Watched()
    await way(source)
    assert source.left == [True]


@pytest.mark.parametrize(
    "way",
    [
        by_raise,
        by_call,
        by_await,
        by_raise_in_finally,
        by_raise_in_with,
        by_operator,
        by_cancellation,
        by_sync_raise,
        by_zip_that_drops_an_item,
        by_takewhile,
        by_error_in_map,
        by_raise_in_islice,
    ],
    ids=lambda w: w.__name__,
)
async def test_detects_exit_by_exception(way):
    source = Watched()
    with contextlib.suppress(ValueError, ZeroDivisionError):
        await way(source)
    assert source.left == [False]


async def test_generator_closed_from_outside_counts_as_exception():
    source = Watched()

    async def wrapped():
        async for number in source:
            yield number

    generator = wrapped()
    await anext(generator)
    await generator.aclose()
    assert source.left == [False]


def test_iterator_released_with_a_task_error_counts_as_exception():
    source = Watched()

    def work() -> None:
        kept = iter(source)
        next(kept)
        fail()

    with concurrent.futures.ThreadPoolExecutor() as pool:
        concurrent.futures.wait([pool.submit(work)])
    assert source.left == [False]

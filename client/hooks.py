"""Hooks around sends and handlers, for metrics and tracing."""

import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from functools import partial
from types import TracebackType
from typing import Any

from ledgermq.base.clock import mono_ms
from ledgermq.base.logger import get_logger
from ledgermq.remoting.message import MessageExt

from .decisions import Decision, forget_names
from .errors import WrongType

log = get_logger(__name__)


class Hooks:
    """Code that runs around each send and each handler; override the methods that you need.

    Example:
        class Slow(Hooks):
            @contextmanager
            def handling(self, group, message):
                start = time.perf_counter()
                yield  # the handler runs here; its exceptions are raised here too
                print(group, message.msg_id, time.perf_counter() - start)

        Consumer("stock", "Orders", hooks=[Slow()])

    A hook that fails before the `yield` prevents the send, or counts as a failure of the handler.
    One that fails after it is logged, and the send or the handler counts all the same. An exception
    of the handler that a hook catches does not count: the message is acknowledged.
    `ledgermq.otel` has ready ones for OpenTelemetry.
    """

    @contextmanager
    def sending(self, topic: str, properties: dict[str, str], count: int) -> Iterator[None]:
        """Wrap one call of `send`, `send_many`, `send_batch`, `send_oneway` or `request`.

        Args:
            topic: the topic.
            properties: the properties of the messages; what is added here reaches the consumers.
            count: the number of messages; 0 if they come from an iterator.
        """
        del topic, properties, count
        yield

    @contextmanager
    def handling(self, group: str, message: MessageExt) -> Iterator[None]:
        """Wrap the handler of one message, called by `Consumer.run`.

        A batch runs inside the calls for all its messages. If it has several, catching its
        exception has no effect.

        Args:
            group: the consumer group.
            message: the message.
        """
        del group, message
        yield


def checked_hooks(hooks: Iterable[Hooks]) -> tuple[Hooks, ...]:
    """Return the argument `hooks` of a client as a tuple.

    Raises:
        WrongType: it is no list, or has classes instead of objects.
    """
    found = tuple(hooks) if isinstance(hooks, Iterable) else (type(hooks),)
    if any(isinstance(hook, type) for hook in found):
        raise WrongType(f"hooks={hooks!r}", "Give a list of objects, for example [Metrics()]")
    return found


_UNOBSERVED = nullcontext()
# A hook may fail for every message; its failures are logged once in this time.
_LOG_PAUSE_MS = 10_000
_logged_ms: dict[tuple[type, str], int] = {}


def observed(hooks: Sequence[Hooks], method: str, *args: Any) -> AbstractContextManager[object]:
    """Return a context that enters `method` of all hooks, in order.

    An error of a hook before the work prevents it. After it the work decides about the outcome, and
    an error of a hook is logged. A `Decision` always counts. A hook may catch an error of a
    handler, but none of a send, which would have no result.
    """
    return _Observed(hooks, method, args) if hooks else _UNOBSERVED


def observed_handler(
    hooks: Sequence[Hooks], group: str, subject: MessageExt | list[MessageExt]
) -> AbstractContextManager[object]:
    """Return the context of a handler that gets a message or a batch."""
    if not hooks:
        return _UNOBSERVED
    messages = subject if isinstance(subject, list) else [subject]
    each = [_Observed(hooks, "handling", (group, message)) for message in messages]
    return each[0] if len(each) == 1 else _observed_batch(each)


@contextmanager
def _observed_batch(contexts: list[_Observed]) -> Iterator[None]:
    def leave(context: _Observed, *outcome: Any) -> None:
        context.__exit__(*outcome)  # a hook that catches an error speaks for one message only

    with ExitStack() as stack:
        for context in contexts:
            context.__enter__()
            stack.push(partial(leave, context))
        yield


class _Observed:
    def __init__(self, hooks: Sequence[Hooks], method: str, args: tuple[Any, ...]) -> None:
        self._hooks = hooks
        self._method = method
        self._args = args
        self._entered: list[tuple[Hooks, AbstractContextManager[object]]] = []

    def __enter__(self) -> None:
        for hook in self._hooks:
            try:
                context = getattr(hook, self._method)(*self._args)
                context.__enter__()
            except Exception as e:
                forget_names(e)
                self.__exit__(*sys.exc_info())
                raise
            self._entered.append((hook, context))

    def __exit__(
        self,
        _kind: type[BaseException] | None,
        error: BaseException | None,
        _traceback: TracebackType | None,
    ) -> bool:
        outcome = error
        for hook, context in reversed(self._entered):
            kind, traceback = (type(outcome), outcome.__traceback__) if outcome else (None, None)
            try:
                is_caught = context.__exit__(kind, outcome, traceback)
                if is_caught and self._method == "handling" and isinstance(outcome, Exception):
                    outcome = None
            except Decision as decision:
                if decision is not error:
                    forget_names(decision)
                outcome = decision
            except Exception as e:  # noqa: BLE001 (the application's code)
                if e is not outcome:
                    self._log(hook, e)
        if outcome is not None and outcome is not error:
            raise outcome
        return outcome is None

    def _log(self, hook: Hooks, error: Exception) -> None:
        place, now_ms = (type(hook), self._method), mono_ms()
        if now_ms >= _logged_ms.get(place, now_ms):
            _logged_ms[place] = now_ms + _LOG_PAUSE_MS
            name = f"{type(hook).__qualname__}.{self._method}"
            log.warning("%s failed, the work goes on without it: %r", name, error, exc_info=error)

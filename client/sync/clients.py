"""Blocking versions of producer and consumers: the same calls without `async` and `await`.

Each blocking client runs its asyncio client in an event loop in a separate thread. Several threads
may share one client.
"""

import asyncio
import functools
import inspect
import sys
import threading
import weakref
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractAsyncContextManager, AbstractContextManager, contextmanager, suppress
from types import CodeType, TracebackType
from typing import (
    TYPE_CHECKING,
    Any,
    Concatenate,
    Generic,
    ParamSpec,
    Protocol,
    Self,
    TypeVar,
    cast,
)

from ledgermq.client.admin import admin
from ledgermq.client.consumer import pull_consumer, push_consumer, reader, simple_consumer
from ledgermq.client.consumer.assignment import Received
from ledgermq.client.consumer.loop_exit import exited_without_error
from ledgermq.client.consumer.stop_signals import stop_on_signal
from ledgermq.client.consumer.work import Handler, check_handler
from ledgermq.client.errors import ClientClosed, WrongType
from ledgermq.client.producer import producer, transaction_producer
from ledgermq.client.result import Transaction
from ledgermq.client.stats import ConsumerStats, ProducerStats
from ledgermq.remoting.logger import get_logger
from ledgermq.remoting.message import MessageExt as AsyncMessageExt

from .loop_thread import LoopThread

log = get_logger(__name__)


_COROUTINE_REFUSED = "a coroutine function as handler", "Write def, or use ledgermq.Consumer"

P = ParamSpec("P")
T = TypeVar("T")


class _Client(Protocol):
    async def __aenter__(self) -> object: ...

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
        /,
    ) -> None: ...


C = TypeVar("C", bound=_Client)
# Covariant, so that a blocking client has the methods of its asyncio client's base classes.
C_co = TypeVar("C_co", bound=_Client, covariant=True)

if TYPE_CHECKING:
    from ledgermq.remoting.override import override

    class MessageExt(AsyncMessageExt):
        """A message whose methods block: `message.ack()`, without `await`."""

        @override
        def reply(self, body: bytes | str) -> bool: ...  # type: ignore[override]

        @override
        def ack(self) -> None: ...  # type: ignore[override]

else:
    MessageExt = AsyncMessageExt


def _call_handler(handler: Callable[[MessageExt], object], message: MessageExt) -> None:
    """Call a handler.

    Raises:
        WrongType: it returns a coroutine, which nothing here awaits.
    """
    outcome = handler(message)
    if inspect.iscoroutine(outcome):
        outcome.close()
        raise WrongType(*_COROUTINE_REFUSED)


class _BlockingClient(Generic[C_co]):
    """An asyncio client and the thread of its event loop."""

    def __init__(self, client: C_co, name: str) -> None:
        self._client = client
        self._name = name
        self._thread: LoopThread | None = None

    def start(self) -> Self:
        """Connect to a name server; `with` calls this.

        Raises:
            NameServerUnreachable: none answered.
        """
        if self._thread is None:
            self._thread = LoopThread(self._name)
        try:
            self._call(self._client.__aenter__)
        except BaseException:
            self._thread.stop()
            self._thread = None
            raise
        return self

    def close(self) -> None:
        """Close the client; a second call does nothing."""
        self._exit(None, None, None)

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self._exit(exc_type, exc, traceback)

    def _exit(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if self._thread is None or not self._thread.running:
            return
        try:
            with suppress(ClientClosed):  # by another thread
                self._call(lambda: self._client.__aexit__(exc_type, exc, traceback))
        finally:
            self._thread.stop()

    def _call(self, work: Callable[[], Coroutine[Any, Any, T]]) -> T:
        if self._thread is None:
            raise ClientClosed(
                f"{self._name} was not started", "Use `with …:`, or call start() first"
            )
        return self._thread.call(work)


def _blocking(
    method: Callable[Concatenate[C, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[_BlockingClient[C], P], T]:
    """Return a blocking version of a coroutine method: same arguments, result and errors."""

    def call(self: _BlockingClient[C], /, *args: P.args, **kwargs: P.kwargs) -> T:
        return self._call(lambda: method(self._client, *args, **kwargs))

    return functools.update_wrapper(call, method)


def _plain(
    method: Callable[Concatenate[C, P], T],
) -> Callable[Concatenate[_BlockingClient[C], P], T]:
    """Return a twin of a method that is no coroutine; it runs in the thread of the event loop."""

    def call(self: _BlockingClient[C], /, *args: P.args, **kwargs: P.kwargs) -> T:
        async def work() -> T:
            return method(self._client, *args, **kwargs)

        return self._call(work)

    return functools.update_wrapper(call, method)


def _blocking_block(
    method: Callable[Concatenate[C, P], AbstractAsyncContextManager[T]],
) -> Callable[Concatenate[Any, P], AbstractContextManager[T]]:
    """Return a method for `with` instead of one for `async with`."""

    def begin(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> AbstractContextManager[T]:
        found: AbstractContextManager[T] = self._in_block(method(self._client, *args, **kwargs))
        return found

    return functools.update_wrapper(begin, method)


def _as(
    kind: Callable[P, C],
) -> Callable[[Callable[[Any, C], None]], Callable[Concatenate[Any, P], None]]:
    """Give a constructor the arguments of the asyncio class `kind`, from which it gets a client."""

    def decorate(init: Callable[[Any, C], None]) -> Callable[Concatenate[Any, P], None]:
        def construct(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> None:
            init(self, kind(*args, **kwargs))

        return functools.update_wrapper(construct, kind.__init__)

    return decorate


class Producer(_BlockingClient[producer.Producer]):
    """The blocking twin of `ledgermq.Producer`, with the same arguments.

    Example:
        with sync.Producer("shop") as producer:
            producer.send("Orders", "order 1", key="customer 7")
    """

    @_as(producer.Producer)
    def __init__(self, client: producer.Producer) -> None:
        super().__init__(client, f'sync.Producer "{client.group}"')

    send = _blocking(producer.Producer.send)
    send_many = _blocking(producer.Producer.send_many)
    send_batch = _blocking(producer.Producer.send_batch)
    send_oneway = _blocking(producer.Producer.send_oneway)
    request = _blocking(producer.Producer.request)
    recall = _blocking(producer.Producer.recall)
    queues = _blocking(producer.Producer.queues)

    @property
    def stats(self) -> ProducerStats:
        """What the producer has done since its start; a copy."""
        return self._client.stats


class Admin(_BlockingClient[admin.Admin]):
    """The blocking twin of `ledgermq.Admin`, with the same arguments.

    Example:
        with sync.Admin() as admin:
            admin.create_topic("Orders", queues=16)
            print(sum(queue.lag for queue in admin.lag("stock")))
    """

    @_as(admin.Admin)
    def __init__(self, client: admin.Admin) -> None:
        super().__init__(client, "sync.Admin")

    topics = _blocking(admin.Admin.topics)
    settings = _blocking(admin.Admin.settings)
    create_topic = _blocking(admin.Admin.create_topic)
    delete_topic = _blocking(admin.Admin.delete_topic)
    groups = _blocking(admin.Admin.groups)
    create_group = _blocking(admin.Admin.create_group)
    delete_group = _blocking(admin.Admin.delete_group)
    members = _blocking(admin.Admin.members)
    lag = _blocking(admin.Admin.lag)
    offsets = _blocking(admin.Admin.offsets)
    reset = _blocking(admin.Admin.reset)
    dead_letters = _blocking(admin.Admin.dead_letters)
    redeliver = _blocking(admin.Admin.redeliver)


class TransactionProducer(Producer):
    """The blocking twin of `ledgermq.TransactionProducer`, with the same arguments.

    Example:
        with sync.TransactionProducer("till", check=is_paid) as producer:
            with producer.begin("Orders", "order 1"):
                database.commit()

    `check` is called in a thread of its own.
    """

    _client: transaction_producer.TransactionProducer

    @_as(transaction_producer.TransactionProducer)
    def __init__(self, client: transaction_producer.TransactionProducer) -> None:
        check = client.check

        async def check_in_thread(message: AsyncMessageExt) -> bool | None:
            outcome = await asyncio.to_thread(check, message)
            return await outcome if inspect.isawaitable(outcome) else outcome

        client.check = check_in_thread
        _BlockingClient.__init__(self, client, f'sync.TransactionProducer "{client.group}"')

    begin = _blocking_block(transaction_producer.TransactionProducer.begin)

    @contextmanager
    def _in_block(self, context: AbstractAsyncContextManager[Transaction]) -> Iterator[Transaction]:
        transaction = self._call(context.__aenter__)
        try:
            yield transaction
        except BaseException as e:
            self._end(context, e)
            raise
        self._end(context, None)

    def _end(
        self, context: AbstractAsyncContextManager[Transaction], error: BaseException | None
    ) -> None:
        kind, traceback = (type(error), error.__traceback__) if error else (None, None)
        try:
            self._call(lambda: context.__aexit__(kind, error, traceback))
        except ClientClosed as e:  # by another thread
            log.warning("a transaction stays open, the broker will ask for its outcome: %s", e)


class PullConsumer(_BlockingClient[pull_consumer.PullConsumer]):
    """The blocking twin of `ledgermq.PullConsumer`, with the same arguments.

    Example:
        with sync.PullConsumer("audit", "Orders", start="earliest") as consumer:
            print(consumer.poll(max=32, timeout=1))
            consumer.commit()
    """

    @_as(pull_consumer.PullConsumer)
    def __init__(self, client: pull_consumer.PullConsumer) -> None:
        super().__init__(client, f'sync.PullConsumer "{client.group}"')

    @property
    def stats(self) -> ConsumerStats:
        """What the consumer has done since its start; a copy. Acknowledged means committed."""
        return self._client.stats

    poll = _blocking(pull_consumer.PullConsumer.poll)
    commit = _blocking(pull_consumer.PullConsumer.commit)
    seek = _blocking(pull_consumer.PullConsumer.seek)
    queues = _blocking(pull_consumer.PullConsumer.queues)
    read = _blocking(pull_consumer.PullConsumer.read)
    committed = _blocking(pull_consumer.PullConsumer.committed)
    assigned = _plain(pull_consumer.PullConsumer.assigned)
    min_offset = _blocking(pull_consumer.PullConsumer.min_offset)
    max_offset = _blocking(pull_consumer.PullConsumer.max_offset)


class SimpleConsumer(_BlockingClient[simple_consumer.SimpleConsumer]):
    """The blocking twin of `ledgermq.SimpleConsumer`, with the same arguments.

    Example:
        with sync.SimpleConsumer("mail", "Orders") as consumer:
            for message in consumer.receive(invisible=30):
                consumer.ack(message)
    """

    @_as(simple_consumer.SimpleConsumer)
    def __init__(self, client: simple_consumer.SimpleConsumer) -> None:
        super().__init__(client, f'sync.SimpleConsumer "{client.group}"')

    receive = _blocking(simple_consumer.SimpleConsumer.receive)
    ack = _blocking(simple_consumer.SimpleConsumer.ack)
    change_invisible = _blocking(simple_consumer.SimpleConsumer.change_invisible)


class Reader(_BlockingClient[reader.Reader]):
    """The blocking twin of `ledgermq.Reader`, with the same arguments.

    Example:
        with sync.Reader() as reader:
            for queue in reader.queues("Orders"):
                print(reader.read(queue, 0).messages)
    """

    @_as(reader.Reader)
    def __init__(self, client: reader.Reader) -> None:
        super().__init__(client, "sync.Reader")

    queues = _blocking(reader.Reader.queues)
    read = _blocking(reader.Reader.read)
    min_offset = _blocking(reader.Reader.min_offset)
    max_offset = _blocking(reader.Reader.max_offset)


class Consumer(_BlockingClient[push_consumer.Consumer]):
    """The blocking twin of `ledgermq.Consumer`, with the same arguments.

    Example:
        with sync.Consumer("stock", "Orders") as consumer:
            for message in consumer:
                print(message.body)

    Several threads may iterate over one consumer; `run` calls a function in threads of its own.
    """

    @_as(push_consumer.Consumer)
    def __init__(self, client: push_consumer.Consumer) -> None:
        super().__init__(client, f'sync.Consumer "{client.group}"')
        self._loops: weakref.WeakSet[_Loop] = weakref.WeakSet()

    seek = _blocking(push_consumer.Consumer.seek)

    @property
    def stats(self) -> ConsumerStats:
        """What the consumer has done since its start; a copy."""
        return self._client.stats

    def run(self, handler: Callable[[MessageExt], object]) -> None:
        """Call `handler` for each message in `concurrency` threads, until closed or Ctrl-C.

        If it returns, the message is acknowledged; if it raises, the message is delivered again
        later. `Retry` and `Reject` decide otherwise. If the consumer is not started, `run` starts
        it and closes it at the end.

        Raises:
            BackgroundFailure: the consumer has failed and cannot continue.
            SystemExit: a handler has called `sys.exit`; the others have finished.
        """
        self._run(handler, self._client.run)

    def serve(self, handler: Callable[[MessageExt], object]) -> None:
        """Like `run`, until SIGINT or SIGTERM; see `ledgermq.Consumer.serve`.

        Example:
            sync.Consumer("stock", "Orders").serve(handle)

        A thread cannot be cancelled. After `drain_timeout` its message goes to another consumer,
        and `serve` waits for the thread or for a second signal.
        """
        with stop_on_signal() as stop:
            try:
                self._run(handler, functools.partial(self._client._run_until, stop))
            finally:
                self.close()

    def _run(
        self,
        handler: Callable[[MessageExt], object],
        run: Callable[[Handler], Coroutine[Any, Any, None]],
    ) -> None:
        """Await `run` in the event loop, with a handler that calls `handler` in a thread."""
        check_handler(handler)
        if inspect.iscoroutinefunction(handler):
            raise WrongType(*_COROUTINE_REFUSED)
        if self._thread is None:
            with self:
                self._run(handler, run)
            return
        self._call(self._client._work.check)
        self._client._work.in_threads = True
        with ThreadPoolExecutor(self._client.concurrency, f"{self._name} handler") as threads:
            running: asyncio.Task[None]
            exits: list[SystemExit] = []

            async def in_thread(message: AsyncMessageExt) -> None:
                own = cast(MessageExt, message)
                try:
                    loop = asyncio.get_running_loop()
                    await loop.run_in_executor(threads, _call_handler, handler, own)
                except SystemExit as e:  # it would end this loop, not the program
                    exits.append(e)
                    running.cancel()
                    raise RuntimeError(f"the handler has called sys.exit({e.code!r})") from None

            async def begin() -> None:
                nonlocal running
                running = asyncio.create_task(run(in_thread))

            async def wait() -> None:
                await asyncio.shield(running)

            async def stop() -> None:
                running.cancel()
                await asyncio.wait([running])

            with suppress(ClientClosed):  # by another thread
                self._call(begin)
                try:
                    self._call(wait)
                except BaseException:  # Ctrl-C: the threads must outlive the last handler
                    self._call(stop)
                    raise
        if exits:
            raise exits[0]

    def __iter__(self) -> "_Loop":
        loop = _Loop(self, sys._getframe(1).f_code)
        self._loops.add(loop)
        return loop

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        settle = (
            self._client._work.abandon
            if isinstance(exc, Exception)
            else self._client._work.acknowledge
        )
        if exc is None or isinstance(exc, Exception):
            self._settle_own(settle)
        super().__exit__(exc_type, exc, traceback)

    def close(self) -> None:
        """Close the client; a message that this thread processes comes again."""
        self._settle_own(self._client._work.release)
        super().close()

    def _settle_own(self, settle: Callable[[Received], None]) -> None:
        for loop in list(self._loops):
            loop.settle(threading.get_ident(), settle)


class _Loop:
    """The iterator of one `for` loop; has at most one unacknowledged message."""

    def __init__(self, consumer: Consumer, loop_code: CodeType) -> None:
        self._consumer = consumer
        self._loop_code = loop_code
        self._received: Received | None = None
        # The thread that received the message.
        self._thread_id = 0

    def settle(self, thread_id: int, settle: Callable[[Received], None]) -> None:
        """Call `settle` with the message if `thread_id` received it."""
        received, thread = self._received, self._consumer._thread
        if received is not None and thread is not None and self._thread_id == thread_id:
            self._received = None
            thread.call_soon(functools.partial(settle, received))

    def __iter__(self) -> "_Loop":
        return self

    def __next__(self) -> MessageExt:
        received, self._received = self._received, None
        self._thread_id = threading.get_ident()
        self._received = self._consumer._call(
            lambda: self._consumer._client._work.advance(received, self._thread_id)
        )
        if self._received is None:
            raise StopIteration
        return cast(MessageExt, self._received.message)

    def __del__(self) -> None:
        received, thread = self._received, self._consumer._thread
        if received is None or thread is None:
            return
        work = self._consumer._client._work
        is_done = exited_without_error(self._loop_code)
        settle = work.acknowledge if is_done else work.abandon
        thread.call_soon(functools.partial(settle, received))

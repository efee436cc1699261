"""A message as an application sees it, before sending and after receiving."""

from collections.abc import Callable, Coroutine
from contextlib import suppress
from copy import deepcopy
from dataclasses import InitVar, dataclass, field, fields, make_dataclass
from typing import Any, Final, Self

from ledgermq.base.errors import CallerError

from .priority import PRIORITY, priority_of
from .properties import PropertyName


class SysFlag:
    """Bits of a message's system flag: docs/internals/upstream/message-format.md §2."""

    COMPRESSED: Final = 0x1
    MULTI_TAGS: Final = 0x2
    # One state in two bits.
    TRANSACTION_MASK: Final = 0xC
    TRANSACTION_NONE: Final = 0x0
    TRANSACTION_PREPARED: Final = 0x4
    TRANSACTION_COMMIT: Final = 0x8
    TRANSACTION_ROLLBACK: Final = 0xC
    BORN_HOST_V6: Final = 0x10
    STORE_HOST_V6: Final = 0x20
    # Kind of compression; 0 from older clients means zlib.
    COMPRESSION_MASK: Final = 0x700
    COMPRESSION_LZ4: Final = 0x100
    COMPRESSION_ZSTD: Final = 0x200
    COMPRESSION_ZLIB: Final = 0x300


@dataclass(slots=True)
class Message:
    """A message to send. Consumers get a `MessageExt`.

    Example:
        await producer.send(Message("Orders", b"order 1", tag="paid", key="customer 7"))

    Attributes:
        keys: for looking the message up later.
        properties: the application's own; names in `PropertyName` are reserved.
        flag: the application's own 32 bits; no part of RocketMQ reads them.
        delay_level: 0 at once, else a level of `messageDelayLevel`.
        key: messages with the same key go to one queue, which keeps their order.
        priority: see `Producer.send`.
    """

    topic: str
    body: bytes
    tag: str = ""
    keys: list[str] = field(default_factory=list)
    properties: dict[str, str] = field(default_factory=dict)
    flag: int = 0
    delay_level: int = 0
    key: str = ""
    priority: int | None = None

    def all_properties(self) -> dict[str, str]:
        """Return a new dict of `properties` and those for tag, keys, delay, key and priority."""
        found = dict(self.properties)
        if self.tag:
            found[PropertyName.TAGS] = self.tag
        if self.keys:
            found[PropertyName.KEYS] = " ".join(self.keys)
        if self.delay_level:
            found[PropertyName.DELAY] = str(self.delay_level)
        if self.key:
            found[PropertyName.SHARDING_KEY] = self.key
        if self.priority is not None:
            found[PRIORITY] = str(self.priority)
        return found


class ClientPart:
    """Functions that the receiving client attaches to a message; copies and pickles lack them.

    Attributes:
        replier: sends a reply.
        acknowledger: acknowledges the message.
    """

    __slots__ = ("_value", "acknowledger", "replier")
    replier: Callable[[Any, bytes | str], Coroutine[Any, Any, bool]]
    acknowledger: Callable[[Any], Coroutine[Any, Any, None]]
    _value: Any
    # The body without the check of a subclass, for the client's own accounting.
    _raw_body: bytes

    def reply(self, body: bytes | str) -> Coroutine[Any, Any, bool]:
        """Reply to a request message (`Producer.request`): `await message.reply(b"…")`.

        Messages of `ledgermq.sync` need no `await`; their type is `ledgermq.sync.MessageExt`.

        Returns:
            Whether the client that asked has confirmed the reply; it may have given up, and a lost
            connection leaves it open.

        Raises:
            CallerError: the message is no request, or does not come from a consumer.
        """
        if not hasattr(self, "replier"):
            raise CallerError("only a message that a consumer has received can be replied to")
        return self.replier(self, body)

    def ack(self) -> Coroutine[Any, Any, None]:
        """Acknowledge the message before its handler or loop body ends: `await message.ack()`.

        It does not come again then, even if the handler fails afterwards. For `ledgermq.sync` see
        `reply`.

        Raises:
            CallerError: the message does not come from a handler or a loop.
        """
        if not hasattr(self, "acknowledger"):
            raise CallerError(
                "only a message in a handler or a consumer's loop can be acknowledged this way."
                " After SimpleConsumer.receive, call consumer.ack(message); after"
                " PullConsumer.poll, call consumer.commit()"
            )
        return self.acknowledger(self)


@dataclass(slots=True)
class MessageExt[V = Any](ClientPart):
    """A stored message. In a `MessageExt[Order]`, `value` has the type `Order`.

    Example:
        async for message in consumer:
            print(message.body, message.tag, message.properties)

    Attributes:
        physical_offset: commitlog offset of the record, bytes.
        store_size: bytes of the record.
        body: decompressed; as stored if it is damaged or too large, see `unpack_error`. If a
            consumer lacks the library for it, reading it raises `MissingLibrary`.
        born_timestamp_ms, store_timestamp_ms: ms since 1970, by the client's and broker's clock.
        born_host, store_host: "ip:port".
        reconsume_times: how often consumers gave it back.
        prepared_transaction_offset: commitlog offset of the half message, 0 if none.
        msg_id: the sender's id (UNIQ_KEY), or else `offset_msg_id`.
        broker_name: set by the receiving client; not stored.
        unpack_error: why `body` could not be decompressed: it is damaged, too large, or
            needs a library that is not installed. Empty for every other message, so that
            `if message.unpack_error:` finds those that a program cannot read.
        deserializer: turns the body into `value`. A pickle has only its name.
    """

    topic: str
    queue_id: int
    queue_offset: int
    physical_offset: int
    store_size: int
    body: bytes
    tag: str
    keys: list[str]
    properties: dict[str, str]
    flag: int
    sys_flag: int
    born_timestamp_ms: int
    store_timestamp_ms: int
    born_host: str
    store_host: str
    reconsume_times: int
    prepared_transaction_offset: int
    msg_id: str
    offset_msg_id: str
    broker_name: str = ""
    unpack_error: str = ""
    deserializer: Callable[[bytes], Any] | str | None = field(
        default=None, repr=False, compare=False
    )

    @property
    def key(self) -> str:
        """The key that the sender has given for the order of messages, else the first of `keys`."""
        return self.properties.get(PropertyName.SHARDING_KEY) or next(iter(self.keys), "")

    @property
    def priority(self) -> int | None:
        """The priority that the sender has given, if any."""
        return priority_of(self.properties)

    @property
    def value(self) -> V:
        """The body as the consumer's `deserializer` returns it; without one, the body.

        An error of the deserializer is raised here, in the handler, which can decide about it.

        Raises:
            CallerError: the message was pickled, as for a process pool, and has lost that function.
        """
        deserializer = self.deserializer
        if deserializer is None:
            return self.body  # type: ignore[return-value]  # `V` is `Any` then
        if isinstance(deserializer, str):
            raise CallerError(
                f"message {self.msg_id} was pickled, and has lost its deserializer {deserializer}."
                " Pass message.value instead of the message, or deserialize message.body here"
            )
        if not hasattr(self, "_value"):
            self._value = deserializer(self.body)
        return self._value  # type: ignore[no-any-return]

    def _fields(self) -> dict[str, Any]:
        return {
            f.name: self._raw_body if f.name == "body" else getattr(self, f.name)
            for f in fields(self)
        }

    def __copy__(self) -> Self:
        twin = type(self)(**self._fields(), deserializer=self.deserializer)
        if hasattr(self, "_value"):
            twin._value = self._value
        return twin

    def __deepcopy__(self, memo: dict[int, Any]) -> Self:
        twin = type(self)(**deepcopy(self._fields(), memo), deserializer=self.deserializer)
        memo[id(self)] = twin
        # A value that is missing, or that cannot be copied, is deserialized at its first use.
        with suppress(Exception):
            twin._value = deepcopy(self._value, memo)
        return twin

    def __getstate__(self) -> tuple[None, dict[str, Any]]:
        """Return the state for a pickle; neither a deserializer nor a value need be picklable."""
        name = self.deserializer
        if name is None:
            return None, self._fields()
        if not isinstance(name, str):
            name = getattr(name, "__qualname__", type(name).__qualname__)
        return None, self._fields() | {"deserializer": name}

    def __setstate__(self, state: tuple[None, dict[str, Any]]) -> None:
        for name, value in ({"deserializer": None} | state[1]).items():
            setattr(self, name, value)


MessageExt._raw_body = vars(MessageExt)["body"]
# As an `InitVar`, `replace` keeps the deserializer, and `asdict` omits it. Declaring it so would
# cost a call of `__post_init__` for each message. msgspec would encode it under its own key.
_WITH_INIT_VAR: Any = make_dataclass("_", [("deserializer", InitVar, None)])
del MessageExt.__dataclass_fields__["deserializer"]
MessageExt.__dataclass_fields__["no attribute"] = _WITH_INIT_VAR.__dataclass_fields__[
    "deserializer"
]

"""Type checkers know the type of `message.value`; mypy and pyright check this program.

Both must report each line that ends with `type: ignore`, and no other line.
"""

import json
from collections.abc import Callable
from functools import partial
from typing import Any, assert_type

import msgspec
from pydantic import BaseModel

from ledgermq import (
    BatchHandler,
    Consumer,
    MessageExt,
    MessageQueue,
    PullConsumer,
    Pulled,
    Reader,
    SimpleConsumer,
    sync,
)


class Order(msgspec.Struct):
    amount: int


class Parcel(BaseModel):
    country: str


decode = msgspec.json.Decoder(Order).decode
QUEUE = MessageQueue("T", "a", 0)


async def on_order(message: MessageExt[Order]) -> None:
    assert_type(message.value, Order)
    await message.ack()


def on_blocking_order(message: sync.MessageExt[Order]) -> None:
    assert_type(message.value, Order)
    assert_type(message.reply(b"done"), bool)


def on_bare(message: MessageExt) -> None:
    assert_type(message.value, Any)


def on_object(message: MessageExt[object]) -> None: ...
def on_parcel(message: MessageExt[Parcel]) -> None: ...
def on_orders(messages: list[MessageExt[Order]]) -> None: ...
def on_parcels(messages: list[MessageExt[Parcel]]) -> None: ...
def on_bare_batch(messages: list[MessageExt]) -> None: ...
def on_blocking_orders(messages: list[sync.MessageExt[Order]]) -> None: ...
def on_blocking_parcels(messages: list[sync.MessageExt[Parcel]]) -> None: ...
def key_of(message: MessageExt) -> str:
    return message.key


def the_deserializer_gives_the_type(optional: Callable[[bytes], Order] | None) -> None:
    assert_type(Consumer("g", "T", deserializer=decode), Consumer[Order])
    assert_type(SimpleConsumer("g", "T", deserializer=decode), SimpleConsumer[Order])
    assert_type(PullConsumer("g", "T", deserializer=decode), PullConsumer[Order])
    assert_type(sync.Consumer("g", "T", deserializer=decode), sync.Consumer[Order])
    assert_type(sync.SimpleConsumer("g", "T", deserializer=decode), sync.SimpleConsumer[Order])
    assert_type(sync.PullConsumer("g", "T", deserializer=decode), sync.PullConsumer[Order])
    parse, bound = Parcel.model_validate_json, partial(msgspec.json.decode, type=Order)
    assert_type(sync.Consumer("g", "T", deserializer=parse), sync.Consumer[Parcel])
    assert_type(sync.Consumer("g", "T", deserializer=bytes.decode), sync.Consumer[str])
    assert_type(sync.Consumer("g", "T", deserializer=int), sync.Consumer[int])
    assert_type(sync.Consumer("g", "T", deserializer=lambda body: body.hex()), sync.Consumer[str])
    assert_type(sync.Consumer("g", "T", deserializer=optional), sync.Consumer[Order])
    assert_type(Consumer("g", "T", order_by=key_of, deserializer=decode), Consumer[Order])
    sync.Consumer("g", "T", deserializer=bound).run(on_blocking_order)
    sync.Consumer[Parcel]("g", "T", deserializer=decode)  # type: ignore[arg-type]
    sync.Consumer("g", "T", concurrency="2")  # type: ignore[arg-type]


async def otherwise_the_value_is_any() -> None:
    assert_type(Consumer("g", "T"), Consumer[Any])
    assert_type(SimpleConsumer("g", "T"), SimpleConsumer[Any])
    assert_type(PullConsumer("g", "T", deserializer=None), PullConsumer[Any])
    assert_type(sync.Consumer("g", "T"), sync.Consumer[Any])
    assert_type(sync.SimpleConsumer("g", "T"), sync.SimpleConsumer[Any])
    assert_type(sync.PullConsumer("g", "T", deserializer=None), sync.PullConsumer[Any])
    assert_type(sync.Consumer("g", "T", deserializer=json.loads), sync.Consumer[Any])
    assert_type((await Reader().read(QUEUE, 0)).messages[0].value, Any)
    assert_type(sync.Reader().read(QUEUE, 0).messages[0].value, Any)
    await Consumer("g", "T").run(on_parcel)
    sync.SimpleConsumer("g", "T").run(on_parcel)


async def handlers(push: Consumer[Order], simple: SimpleConsumer[Order]) -> None:
    await push.run(on_order)
    await push.run(on_bare)
    await push.run(on_object)
    await push.run(BatchHandler(on_orders))
    await push.run(BatchHandler(on_bare_batch))
    await push.run(lambda message: assert_type(message.value, Order))
    await push.run(on_parcel)  # type: ignore[arg-type]
    await push.serve(on_parcel)  # type: ignore[arg-type]
    await push.run(BatchHandler(on_parcels))  # type: ignore[arg-type]
    await simple.serve(on_order)
    await simple.serve(BatchHandler(on_orders, max_size=10))
    await simple.run(on_parcel)  # type: ignore[arg-type]
    await simple.serve(on_parcel)  # type: ignore[arg-type]
    await simple.serve(BatchHandler(on_parcels))  # type: ignore[arg-type]


def blocking_handlers(push: sync.Consumer[Order], simple: sync.SimpleConsumer[Order]) -> None:
    push.run(on_blocking_order)
    push.run(on_bare)
    push.run(on_object)
    push.run(BatchHandler(on_orders))
    push.run(BatchHandler(on_blocking_orders))
    push.run(BatchHandler(on_bare_batch))
    push.run(lambda message: assert_type(message.value, Order))
    push.run(on_parcel)  # type: ignore[arg-type]
    push.serve(BatchHandler(on_parcels))  # type: ignore[arg-type]
    simple.serve(on_blocking_order)
    simple.serve(BatchHandler(on_blocking_orders))
    simple.serve(on_parcel)  # type: ignore[arg-type]
    simple.run(BatchHandler(on_blocking_parcels))  # type: ignore[arg-type]


async def messages() -> None:
    async with Consumer("g", "T", deserializer=decode) as push:
        async for message in push:
            assert_type(message.value, Order)
        assert_type(await anext(aiter(push)), MessageExt[Order])
    async with SimpleConsumer("g", "T", deserializer=decode) as simple:
        assert_type(await simple.receive(), list[MessageExt[Order]])
        await simple.ack(*await simple.receive())
    async with PullConsumer("g", "T", deserializer=decode) as pull:
        assert_type(await pull.poll(), list[MessageExt[Order]])
        assert_type(await pull.read(QUEUE, 0), Pulled[Order])
        assert_type((await pull.read(QUEUE, 0)).messages[0].value, Order)


def blocking_messages() -> None:
    with sync.Consumer("g", "T", deserializer=decode) as push:
        for message in push:
            assert_type(message, sync.MessageExt[Order])
    with sync.SimpleConsumer("g", "T", deserializer=decode) as simple:
        for received in simple.receive(max=8):
            print(received.value.amount)
            print(received.value.country)  # type: ignore[union-attr]
            on_blocking_order(received)
            on_parcel(received)  # type: ignore[arg-type]
            simple.ack(received)
        on_orders(simple.receive())
        on_blocking_orders(simple.receive())
        on_bare_batch(simple.receive())
        batch = simple.receive()
        on_parcel(batch[0])  # type: ignore[arg-type]
        on_parcel(batch[1:][0])  # type: ignore[arg-type]
        on_parcel(batch.pop())  # type: ignore[arg-type]
        for _, numbered in enumerate(batch):
            on_parcel(numbered)  # type: ignore[arg-type]
        batch = [each for each in batch if each.value.amount]
    with sync.PullConsumer("g", "T", deserializer=decode) as pull:
        assert_type(pull.poll(max=8), list[MessageExt[Order]])
        assert_type(pull.read(QUEUE, 0), Pulled[Order])
        pull.commit()


class Stock(sync.SimpleConsumer[Order]):
    def __init__(self) -> None:
        super().__init__("stock", "Orders", deserializer=decode)


class Audit(sync.PullConsumer):
    def __init__(self) -> None:
        super().__init__("audit", "Orders", deserializer=decode)


def subclasses() -> None:
    Stock().run(on_blocking_order)
    Stock().run(on_parcel)  # type: ignore[arg-type]
    assert_type(Audit().poll()[0].value, Any)


def bare_annotations() -> tuple[
    Consumer, SimpleConsumer, PullConsumer, sync.Consumer, sync.SimpleConsumer, sync.PullConsumer
]:
    return (
        Consumer("g", "T", deserializer=decode),
        SimpleConsumer("g", "T", deserializer=decode),
        PullConsumer("g", "T", deserializer=decode),
        sync.Consumer("g", "T", deserializer=decode),
        sync.SimpleConsumer("g", "T", deserializer=decode),
        sync.PullConsumer("g", "T", deserializer=decode),
    )

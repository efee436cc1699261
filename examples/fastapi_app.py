"""A FastAPI application with a producer, a consumer beside it, and Pydantic bodies.

    pip install fastapi uvicorn
    uvicorn --app-dir examples fastapi_app:app
    curl localhost:8000/orders --json '{"id": 1, "item": "tea", "quantity": 2}'
    curl localhost:8000/orders/1

The name server is that of NAMESRV_ADDR, else localhost:9876.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Annotated

from fastapi import Depends, FastAPI, HTTPException, Request
from pydantic import BaseModel, PositiveInt, ValidationError

from ledgermq import ClientError, MessageExt, Producer, Reject, SimpleConsumer


class Order(BaseModel):
    """The body of the HTTP request and of the message."""

    id: int
    item: str
    quantity: PositiveInt


# Stands in for a database, which several server processes would share.
reserved: dict[int, Order] = {}


async def reserve(message: MessageExt) -> None:
    """Reserve the stock for an order. A duplicate delivery changes nothing."""
    try:
        order: Order = message.value
    except ValidationError as error:
        raise Reject(f"invalid order: {error}") from error  # a retry would fail too
    reserved[order.id] = order


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[dict[str, Producer]]:
    """Keep one producer and one consumer open for as long as the server process runs."""
    producer = Producer("shop", serializer=Order.model_dump_json)
    consumer = SimpleConsumer("stock", "Orders", deserializer=Order.model_validate_json)
    async with producer, consumer, asyncio.TaskGroup() as tasks:
        # `run`, not `serve`: the web server handles the signals.
        tasks.create_task(consumer.run(reserve))
        yield {"producer": producer}
        await consumer.close()  # finishes the messages in progress, and ends `run`


def get_producer(request: Request) -> Producer:
    """Return the producer that all requests share."""
    producer: Producer = request.state.producer
    return producer


app = FastAPI(lifespan=lifespan)


@app.post("/orders", status_code=202)
async def place(order: Order, producer: Annotated[Producer, Depends(get_producer)]) -> Order:
    """Accept an order once the brokers have stored it."""
    try:
        await producer.send("Orders", order, key=str(order.id))
    except ClientError as error:
        raise HTTPException(503, "The order is not confirmed. Send it again.") from error
    return order


@app.get("/orders/{order_id}")
async def show(order_id: int) -> Order:
    """Return an order that the consumer has processed."""
    if order_id not in reserved:
        raise HTTPException(404, "No stock is reserved for this order.")
    return reserved[order_id]

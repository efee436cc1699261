"""The worker's consumer and its handler."""

import logging

from django import db
from django.db.models import F
from django.db.transaction import atomic
from pydantic import ValidationError

from ledgermq import BatchHandler, Pause, Reject, sync
from ledgermq.otel import OpenTelemetry

from .messaging import OrderBody
from .models import Reservation, Stock

log = logging.getLogger(__name__)


def reserve(order: OrderBody) -> None:
    """Reserve the stock for an order. A duplicate delivery changes nothing."""
    with atomic(durable=True):
        _, is_new = Reservation.objects.get_or_create(order_id=order.id)
        stock = Stock.objects.filter(item=order.item)
        if is_new and not stock.update(available=F("available") - order.quantity):
            raise Stock.DoesNotExist(f"unknown item {order.item!r}")
    log.info("order %d is %s", order.id, "reserved" if is_new else "a duplicate")


def reserve_all(messages: list[sync.MessageExt]) -> None:
    """Handle a batch on one database connection, and tell the consumer what has failed."""
    invalid = []
    try:
        for message in messages:
            try:
                reserve(OrderBody.model_validate_json(message.body))
            except (ValidationError, Stock.DoesNotExist, db.IntegrityError) as error:
                log.warning("message %s is rejected: %s", message.msg_id, error)
                invalid.append(message)
    except (db.OperationalError, db.InterfaceError) as error:
        raise Pause(2, f"the database is unavailable: {error}") from error
    finally:
        db.close_old_connections()  # as Django does after each request
    if invalid:
        # This acknowledges the other messages, so it must follow their commits.
        raise Reject("invalid order, or no stock", messages=invalid)


handler = BatchHandler(reserve_all, max_size=20)


def new_consumer() -> sync.SimpleConsumer:
    """Return a consumer; each of its threads has a database connection of its own."""
    return sync.SimpleConsumer("stock", "Orders", concurrency=4, hooks=[OpenTelemetry()])

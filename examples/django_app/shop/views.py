"""The views and their URLs."""

import logging

from django import db
from django.db.transaction import atomic
from django.forms.models import model_to_dict
from django.http import HttpRequest, JsonResponse
from django.shortcuts import get_object_or_404
from django.urls import path
from django.views.decorators.http import require_POST
from pydantic import ValidationError

from .messaging import OrderBody, outbox
from .models import Order, Reservation

log = logging.getLogger(__name__)


def store(body: OrderBody) -> OrderBody:
    """Commit a new order together with its message; return the stored order with that id."""
    with atomic():
        order, is_new = Order.objects.get_or_create(id=body.id, defaults=body.model_dump())
        if is_new:
            outbox.send(db.connection, "Orders", body)
    return OrderBody.model_validate(order, from_attributes=True)


@require_POST
def place(request: HttpRequest) -> JsonResponse:
    """Accept an order. A repeated request changes nothing."""
    try:
        body = OrderBody.model_validate_json(request.body)
    except ValidationError as error:
        return JsonResponse({"detail": str(error)}, status=422)
    try:
        order = store(body)
    except db.Error as error:
        log.warning("order %d is not confirmed: %s", body.id, error)
        return JsonResponse({"detail": "The order is not confirmed. Send it again."}, status=503)
    if order != body:
        return JsonResponse({"detail": "Another order has this id."}, status=409)
    return JsonResponse(order.model_dump(), status=202)


def show(_: HttpRequest, order_id: int) -> JsonResponse:
    """Return an order, and whether the worker has reserved its stock."""
    order = model_to_dict(get_object_or_404(Order, id=order_id))
    return JsonResponse(order | {"reserved": Reservation.objects.filter(pk=order_id).exists()})


urlpatterns = [path("orders", place), path("orders/<int:order_id>", show)]

"""The view writes `Order`; the worker writes `Reservation` and `Stock`."""

from django.db import models


class Order(models.Model):
    """An accepted order. The customer chooses its id, and so can repeat a request."""

    id = models.BigIntegerField(primary_key=True)
    item = models.TextField()
    quantity = models.PositiveIntegerField()


class Reservation(models.Model):
    """Records that an order is handled; the order's id is the idempotency key."""

    order_id = models.BigIntegerField(primary_key=True)


class Stock(models.Model):
    """The unreserved quantity of an item; the database refuses a negative one."""

    item = models.TextField(primary_key=True)
    available = models.PositiveIntegerField()

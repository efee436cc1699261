"""Tests with real brokers and a real database: `pytest`."""

from unittest.mock import DEFAULT, patch

import pytest
from django import db
from django.db.transaction import atomic, set_rollback
from django.test import Client

from ledgermq import sync, testing

from . import stock
from .models import Stock

pytestmark = [
    # The sender and the handlers have their own connections, which see only committed rows.
    pytest.mark.django_db(transaction=True),
    # One cluster for all tests saves their time.
    pytest.mark.usefixtures("ledgermq_session_cluster"),
]


@pytest.fixture(autouse=True)
def ten_teas() -> None:
    Stock.objects.create(item="tea", available=10)


def place(order_id: int, item: str = "tea", quantity: int = 2) -> int:
    body = {"id": order_id, "item": item, "quantity": quantity}
    return int(Client().post("/orders", body, "application/json").status_code)


def work() -> tuple[int, int, int]:
    """Send and handle all messages; return the acknowledgements, dead letters and teas left."""
    testing.drain_outbox(sync.OutboxSender("shop", db.connection))
    stats = testing.drain(stock.new_consumer(), stock.handler)
    assert stats.retried == 0
    return stats.acknowledged, stats.dead_lettered, Stock.objects.get().available


def test_a_repeated_request_sends_one_message() -> None:
    assert [place(1), place(1), place(1, quantity=3), place(2, quantity=0)] == [202, 202, 409, 422]
    assert work() == (1, 0, 8)
    assert Client().get("/orders/1").json()["reserved"]


def test_a_duplicate_message_reserves_nothing() -> None:
    with sync.Producer("test") as producer:
        producer.send_many("Orders", ['{"id": 1, "item": "tea", "quantity": 2}'] * 2)
    assert work() == (2, 0, 8)


def test_only_bad_orders_become_dead_letters() -> None:
    assert [place(1, item="gold"), place(2), place(3, quantity=11)] == [202] * 3
    assert work() == (1, 2, 8)


def test_a_database_outage_uses_no_retry() -> None:
    assert place(1) == 202
    effects = [db.OperationalError("down"), DEFAULT]
    with patch.object(stock, "reserve", wraps=stock.reserve, side_effect=effects):
        assert work() == (1, 0, 8)


def test_a_rollback_sends_nothing() -> None:
    with atomic():
        assert place(1) == 202
        set_rollback(True)
    assert place(2) == 202
    assert work() == (1, 0, 8)

"""The message's body, the transaction check, and the producer of this process."""

import atexit
import functools
import logging
import threading

from django import db
from django.db.transaction import atomic
from pydantic import BaseModel, Field

from ledgermq import MessageExt, sync

from .models import Outcome

log = logging.getLogger(__name__)
_lock = threading.Lock()


class OrderBody(BaseModel):
    """The body of the HTTP request and of the message."""

    id: int = Field(ge=0, lt=2**63)
    item: str = Field(pattern=r"^[\w -]{1,100}$")
    quantity: int = Field(gt=0, lt=2**31)


def check(message: MessageExt) -> bool | None:
    """Tell the broker whether a message's order is committed. After False, it never will be."""
    try:
        with atomic(), db.connection.cursor() as cursor:
            # The insert waits for a view that has inserted the same key.
            cursor.execute("SET LOCAL lock_timeout = '2s'")
            outcome, _ = Outcome.objects.get_or_create(
                msg_id=message.msg_id, defaults={"is_committed": False}
            )
        return bool(outcome.is_committed)
    except db.Error as error:
        log.warning("the broker must ask again for message %s: %s", message.msg_id, error)
        return None
    finally:
        db.close_old_connections()


def get_producer() -> sync.TransactionProducer:
    """Return the producer that all threads share.

    The first request starts it. At import time the web server may not have forked yet, and a
    client does not survive a fork.
    """
    with _lock:
        return _started_producer()


@functools.cache
def _started_producer() -> sync.TransactionProducer:
    producer = sync.TransactionProducer("shop", check=check, serializer=OrderBody.model_dump_json)
    producer.start()
    atexit.register(producer.close)
    return producer

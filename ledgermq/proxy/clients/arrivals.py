"""Records that a push consumer has received a response, at this mqproxy and at the leader.

A client cannot settle the messages of a lost response, so renewals would keep them hidden.
"""

import asyncio
from collections import defaultdict
from functools import partial
from typing import Final

from ledgermq.base.clock import mono_ms
from ledgermq.base.logger import get_logger
from ledgermq.client.consumer.pop.renewal import Held
from ledgermq.client.errors import BrokerRefused, ClientError
from ledgermq.proxy.receipts import Receipt

from .consumer import Consumer

log = get_logger(__name__)

# The leader learns of an arrival after this delay, so that quick handlers cost no request.
_REPORT_S: Final = 0.2


def set_arrived(client: Consumer, messages: list[Held[Receipt]], deadline_ms: int) -> None:
    """Start to renew the messages of a response that the client has confirmed."""
    if mono_ms() > deadline_ms:
        return  # Go's client confirms a response after its call's deadline, and may discard it
    for held in messages:
        held.has_arrived = True
    if client.is_ordered:
        asyncio.get_running_loop().call_later(_REPORT_S, _report, client, messages)


def _report(client: Consumer, messages: list[Held[Receipt]]) -> None:
    """Have the leader mark the leases as in progress; see `inherited_leases`.

    The renewal of one message marks all leases that its pop has taken in its queue.
    """
    by_queue = defaultdict[tuple[str, int], list[Held[Receipt]]](list)
    for held in messages:
        if held.is_handled and held.message.is_renewable:
            by_queue[held.message.handle.retry, held.message.handle.queue_id].append(held)
    for of_queue in by_queue.values():
        client.renewal_queue.submit(of_queue[0].broker_name, partial(_renew_one, client, of_queue))


async def _renew_one(client: Consumer, messages: list[Held[Receipt]]) -> None:
    for held in reversed(messages):
        try:
            async with held.lock:
                if held.is_handled:
                    await held.message.renew(client.calls, held.message.handle.invisible_time)
                    return
        except BrokerRefused:
            continue  # it was settled through another mqproxy
        except ClientError as e:
            log.info("a message could not be renewed: %s", e)
            return

"""Asks a name server whether a group has replaced a store (docs/adr/0011)."""

from contextlib import suppress

from ledgermq.base.errors import LedgerMQError
from ledgermq.base.replaced_stores import Record, StoreAt, decode_records, encode_stores
from ledgermq.remoting.client import RemotingClient
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from ledgermq.remoting.headers.broker import CheckStoreRequest, RegisterBrokerResponse

from .config.fields import BrokerConfig

_TIMEOUT_MS = 1000


async def check_store(
    client: RemotingClient, server: str, config: BrokerConfig, store: StoreAt | None
) -> RegisterBrokerResponse:
    """Return the response; an empty one for a silent name server, or one of Java.

    Without a store, the response only tells what the name server supports.
    """
    header = CheckStoreRequest(
        broker_name=config.broker_name,
        broker_addr=config.address,
        store=encode_stores(filter(None, [store])),
    )
    question = request(RequestCode.CHECK_STORE, header.to_ext())
    with suppress(LedgerMQError):
        return RegisterBrokerResponse.of(await client.request(server, question, _TIMEOUT_MS))
    return RegisterBrokerResponse()


def replaced_in(reply: RegisterBrokerResponse) -> tuple[Record, ...]:
    """Return the records in the response to a check or a registration."""
    with suppress(ValueError):
        return decode_records(reply.lmq_replaced, reply.lmq_moved)
    return ()

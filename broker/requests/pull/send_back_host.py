"""Gives the records in a C++ client's pulls an address that accepts their send-backs.

Up to version 1.2.4, that client sends a failed message back to the record's store host. It ignores
an error and commits its offset, so the address of a dead node would lose the message.
"""

from typing import Final

from ledgermq.broker.requests.context import RequestContext
from ledgermq.remoting.message.store_host import with_store_host

DIALS_STORE_HOST: Final = "CPP"


def with_send_back_host(broker: RequestContext, records: bytes) -> bytes:
    """Return the records with the group address, which outlives this node, or with the node's."""
    if broker.config.is_slave:  # only its master accepts send-backs
        return records
    if broker.group_host and broker.registrar.routes_have_group_address():
        return with_store_host(records, broker.group_host)
    return with_store_host(records, broker.config.store_host.packed)

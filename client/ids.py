"""Ids of messages and clients; unique in this process and, unless it forks, across processes."""

import os
from functools import lru_cache
from ipaddress import ip_address
from itertools import count

from ledgermq.base.clock import wall_ms
from ledgermq.remoting.message import UniqueIdMaker

_clients = count()


@lru_cache
def _maker(ip: bytes, pid: int) -> UniqueIdMaker:
    return UniqueIdMaker(ip, pid, wall_ms)


def id_maker(ip: str | bytes) -> UniqueIdMaker:
    """Return the process-wide generator of message ids; separate ones could repeat ids."""
    return _maker(ip_address(ip).packed, os.getpid())


def client_id(ip: str) -> str:
    """Return a new client id in upstream's format, ip@instance."""
    return f"{ip}@{os.getpid()}#{wall_ms()}{next(_clients)}"

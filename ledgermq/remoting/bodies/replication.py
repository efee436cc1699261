# ruff: noqa: RUF012 (msgspec gives every instance an empty list or dict of its own)
"""A master and its slaves: reply of 907."""

import msgspec

from .base import Body


class SlaveConnection(Body):
    """A slave at its master.

    Attributes:
        slave_ack_offset: byte up to which it has the log.
        diff: bytes that it lacks.
        in_sync: whether it is near enough to count for SYNC_MASTER.
        transferred_byte_in_second: 0; ledgermq does not measure it.
        transfer_from_where: byte from which it gets the log.
    """

    addr: str = ""
    slave_ack_offset: int = 0
    diff: int = 0
    in_sync: bool = False
    transferred_byte_in_second: int = 0
    transfer_from_where: int = 0


class MasterConnection(Body):
    """The master at its slave.

    Attributes:
        max_offset: end of the slave's log.
        last_read_timestamp, last_write_timestamp: when it last heard the master, ms since 1970.
    """

    master_addr: str = ""
    transferred_byte_in_second: int = 0
    max_offset: int = 0
    last_read_timestamp: int = 0
    last_write_timestamp: int = 0
    master_flush_offset: int = 0


class ReplicationInfo(Body):
    """The slaves of a master or, if `master` is false, what a slave knows of its master."""

    master: bool = True
    master_commit_log_max_offset: int = 0
    in_sync_slave_nums: int = 0
    ha_connection_info: list[SlaveConnection] = []
    ha_client_runtime_info: MasterConnection = msgspec.field(default_factory=MasterConnection)

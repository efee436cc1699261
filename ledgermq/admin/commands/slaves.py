"""`mqadmin haStatus`: how far the slaves of masters are.

Columns and texts: the subcommand of the same name of RocketMQ 5.3.
"""

import asyncio

import click
import msgspec

from ledgermq.admin import output
from ledgermq.admin.command import CommonOptions, subcommand
from ledgermq.admin.options import BROKER, CLUSTER, chosen_leaders, local_time
from ledgermq.admin.output import Columns
from ledgermq.client.admin.brokers import replication_info
from ledgermq.client.admin.session import Session
from ledgermq.remoting.bodies.replication import MasterConnection, ReplicationInfo

_SLAVES = Columns(
    "%-32s  %-16s %16s %16s %16s %16s",
    {
        "#SlaveAddr": "addr",
        "#SlaveAckOffset": "slaveAckOffset",
        "#Diff": "diff",
        "#TransferSpeed(KB/s)": "transferSpeed",
        "#Status": "status",
        "#TransferFromWhere": "transferFromWhere",
    },
)


@subcommand(
    "haStatus",
    help_text="Show how far the slaves of a master are, or of all masters of a cluster. For a group"
    " see groupStatus.",
    examples="""
        mqadmin haStatus -n 127.0.0.1:9876 -c DefaultCluster
        mqadmin haStatus -n 127.0.0.1:9876 -b 127.0.0.1:10911 -i 1   every second
    """,
)
@BROKER
@CLUSTER
@click.option("-i", "--interval", "interval_s", type=click.IntRange(1), help="Repeat, in seconds.")
async def ha_status(
    common: CommonOptions, broker_addr: str | None, cluster: str | None, interval_s: int | None
) -> None:
    """Ask the masters, or one broker."""
    async with common.session() as session:
        while True:
            await _show_once(session, common, broker_addr, cluster)
            if interval_s is None:
                return
            await asyncio.sleep(interval_s)


async def _show_once(
    session: Session, common: CommonOptions, broker_addr: str | None, cluster: str | None
) -> None:
    brokers = await chosen_leaders(session, broker_addr, cluster)
    found = {addr: await replication_info(session, addr) for addr in brokers}
    if common.as_json:
        output.show_json({a: msgspec.json.decode(info.encode()) for a, info in found.items()})
        return
    for addr, info in found.items():
        if info.master:
            _show_slaves(addr, info)
        else:
            _show_master(info.ha_client_runtime_info)


def _show_slaves(addr: str, info: ReplicationInfo) -> None:
    output.print_line(
        "",
        f"#MasterAddr\t{addr}",
        f"#MasterCommitLogMaxOffset\t{info.master_commit_log_max_offset}",
        f"#SlaveNum\t{len(info.ha_connection_info)}",
        f"#InSyncSlaveNum\t{info.in_sync_slave_nums}",
    )
    rows = [
        (
            *(s.addr, s.slave_ack_offset, s.diff, s.transferred_byte_in_second / 1024),
            *("OK" if s.in_sync else "Fall Behind", s.transfer_from_where),
        )
        for s in info.ha_connection_info
    ]
    output.show(_SLAVES.table(rows), as_json=False)


def _show_master(master: MasterConnection) -> None:
    output.print_line(
        "",
        f"#MasterAddr\t{master.master_addr}",
        f"#CommitLogMaxOffset\t{master.max_offset}",
        f"#TransferSpeed(KB/s)\t{master.transferred_byte_in_second / 1024:.2f}",
        f"#LastReadTime\t{local_time(master.last_read_timestamp)}",
        f"#LastWriteTime\t{local_time(master.last_write_timestamp)}",
        f"#MasterFlushOffset\t{master.master_flush_offset}",
    )

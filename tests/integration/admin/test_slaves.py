"""`haStatus`: the slaves of a master, the master of a slave."""

from ledgermq.remoting.bodies.replication import MasterConnection, ReplicationInfo, SlaveConnection
from ledgermq.remoting.codes import RequestCode as Code
from ledgermq.remoting.command import response

from .conftest import CLUSTER, mqadmin

MASTER = ReplicationInfo(
    master_commit_log_max_offset=900,
    in_sync_slave_nums=1,
    ha_connection_info=[
        SlaveConnection(addr="h:1", slave_ack_offset=900, in_sync=True, transfer_from_where=900),
        SlaveConnection(addr="h:2", slave_ack_offset=100, diff=800, transfer_from_where=100),
    ],
)
SLAVE = ReplicationInfo(
    master=False, ha_client_runtime_info=MasterConnection(master_addr="h:3", max_offset=100)
)


async def test_prints_what_upstream_prints(name_server, broker):
    broker.answers[Code.GET_BROKER_HA_STATUS] = lambda _: response(0, body=MASTER.encode())
    result = await mqadmin("haStatus", "-n", name_server, "-c", CLUSTER)
    assert result.lines[1:5] == [
        f"#MasterAddr\t{broker.address}",
        "#MasterCommitLogMaxOffset\t900",
        "#SlaveNum\t2",
        "#InSyncSlaveNum\t1",
    ]
    assert [line.split() for line in result.lines[6:]] == [
        ["h:1", "900", "0", "0.00", "OK", "900"],
        ["h:2", "100", "800", "0.00", "Fall", "Behind", "100"],
    ]
    found = (await mqadmin("haStatus", "-n", name_server, "-c", CLUSTER, "--json")).json
    assert found[broker.address]["inSyncSlaveNums"] == 1


async def test_a_slave_shows_its_master(name_server, broker):
    broker.answers[Code.GET_BROKER_HA_STATUS] = lambda _: response(0, body=SLAVE.encode())
    result = await mqadmin("haStatus", "-n", name_server, "-b", broker.address)
    assert result.lines[1:3] == ["#MasterAddr\th:3", "#CommitLogMaxOffset\t100"]

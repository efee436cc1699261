"""Each subcommand once, with a real name server and a real broker: what it prints first."""

from ledgermq.client.consumer.push_consumer import Consumer
from ledgermq.client.producer.producer import Producer
from tests.support import until
from tests.support.brokers import Brokers

from .conftest import mqadmin

QUEUE = ["#Topic", "#Broker Name", "#QID"]
# Subcommand and options -> titles of the columns, or the beginning of a line. The order matters.
READING = {
    "topicClusterList -t T": "{cluster}",
    "statsAll -t T": ["#Topic", "#Consumer Group", "#Accumulation", "#InTPS", "#OutTPS",
                      "#InMsg24Hour", "#OutMsg24Hour"],
    "consumerProgress": ["#Group", "#Count", "#Version", "#Type", "#Model", "#TPS", "#Diff Total"],
    "consumerProgress -g cg -c {cluster}": [*QUEUE, "#Broker Offset", "#Consumer Offset", "#Diff",
                                            "#LastTime"],
    "consumerProgress -g cg -s true": [*QUEUE, "#Broker Offset", "#Consumer Offset", "#Client IP",
                                       "#Diff", "#LastTime"],
    "consumerStatus -g cg": ["#Index", "#ClientId", "#Version", "#ConsumerRunningInfoFile"],
    "consumerStatus -g cg -i {consumer}": "PROP_CONSUME_TYPE ",
    "consumerConnection -g cg": ["#ClientId", "#ClientAddr", "#Language", "#Version"],
    "producerConnection -g pg -t T": "0001  ",
    "getConsumerConfig -g cg": "retryMaxTimes                           ",
    "queryMsgById -i {offset_id} -u u -c {cluster} -f GBK": "Message Body:        hello",
    "queryMsgByUniqueKey -t T -i {id}": "MessageTrack [consumerGroup=cg, trackType=",
    "queryMsgByOffset -t T -b {broker} -i 0 -o 0": "Queue Offset:        0",
    "queryMsgByOffset -t T -b {broker}@1 -i 0 -o 0": "Queue Offset:        0",
    "queryMsgByKey -t T -k k1 -c {cluster}": ["#Message ID", "#QID", "#Offset"],
    "printMsg -t T": "minOffset=0, maxOffset=1, MessageQueue [topic=T, brokerName={broker}",
    "printMsg -t T -l T": "minOffset=0, maxOffset=1, MessageQueue [topic=T, brokerName={broker}",
    "printMsgByQueue -t T -a {broker} -i 0 -f true": "Tag: A                              Count: 1",
    "brokerStatus -b {address}": "brokerActive                    : true",
    "brokerStatus -c {cluster}": "{address}          brokerActive                    : true",
    "getBrokerConfig -c {cluster}": "============Master: {address}============",
    "brokerConsumeStats -b {address}": ["#Topic", "#Group", "#Broker Name", "#QID",
                                        "#Broker Offset", "#Consumer Offset", "#Diff", "#LastTime"],
    "queryCq -t T -q 0 -i 0": "ConsumeQueueData{{physicOffset=",
    "producer -b {address}": "producer group (pg) instance : clientId=",
    "updateBrokerConfig -b {address} -k fileReservedTime -v 48": "update broker config success",
    "updateBrokerConfig -c {cluster} -a true -k fileReservedTime -v 49": "update broker config",
    "cleanExpiredCQ --cluster {cluster}": "success",
    "cleanUnusedTopic -c {cluster}": "success",
    "deleteExpiredCommitLog": "success",
    "confirmLoss -c {cluster}": "success",
    "groupStatus": ["#Broker Name", "#Node", "#Addr", "#Role", "#Term", "#Last Index",
                    "#Commit Index", "#Match Index", "#Behind"],
    "benchmark producer -t T -q 20 -w 4": "[Complete] Total: 20 | Failed: 0 | RT(ms): p50 ",
    "benchmark consumer -t T -g g3 --duration 0.5": "[Complete] Total: ",
    "getNamesrvConfig": "============{name_server}============",
    "updateOrderConf -t T -m put -v {broker}:1": "update orderConf success. topic=[T]",
    "updateOrderConf -t T -m get": "get orderConf success. topic=[T], orderConf=[{broker}:1]",
    "updateOrderConf -t T -m delete": "delete orderConf success. topic=[T]",
    "updateTopicPerm -t T -b {address} -p 4": "update topic perm from 6 to 4 in {address} success.",
    "updateTopicPerm -t T -c {cluster} -p 6": "update topic perm from 4 to 6 in {address}",
    "updateSubGroup -c {cluster} -g g2 -r 3": "create subscription group to {address} success.",
    "setConsumeMode -c {cluster} -t T -g g2 -m POP": "topic[T] group[g2] consume mode[POP]",
    "exportConfigs -c {cluster} -f {folder}": "export {folder}/configs.json success",
    "exportMetadata -b {address} -f {folder}": "export {folder}/metadata.json success",
    "updateTopicList -c {cluster} -f {folder}/metadata.json": "submit batch of topic config to",
    "updateSubGroupList -c {cluster} -f {folder}/metadata.json": "submit batch of subscription",
    "cloneGroupOffset -s cg -d g2 -t T": "clone group offset success. srcGroup[cg], destGroup=[g2]",
    "resetOffsetByTime -c -g g2 -t T -s 0": ["#brokerName", "#queueId", "#offset"],
    "resetOffsetByTime -g g2 -t T -c {cluster} -b {address} -q 0 -o 1": ["#brokerName", "#queueId",
                                                                         "#offset"],
    "skipAccumulatedMessage -g g2 -t T": ["#brokerName", "#queueId", "#offset"],
    "deleteSubGroup -c {cluster} -g g2": "delete subscription group [g2] from broker [{address}]",
    "checkMsgSendRT -t T -a 2": ["#Broker Name", "#QID", "#Send Result", "#RT"],
    "clusterRT -a 2 -i 0": ["#Cluster Name", "#Broker Name", "#RT", "#successCount", "#failCount"],
    "wipeWritePerm -b {broker}": "wipe write perm of broker[{broker}] in name server[",
    "addWritePerm -b {broker}": "add write perm of broker[{broker}] in name server[",
    "updateKvConfig -s a -k b -v c": "create or update kv config to namespace success.",
    "deleteKvConfig -s a -k b": "delete kv config from namespace success.",
    "updateNamesrvConfig -k orderMessageEnable -v true": "update name server config success!",
}  # fmt: skip


async def test_every_subcommand_prints_what_upstream_prints(tmp_path):
    async with Brokers(tmp_path, name_servers=1) as group:
        await group.leader()
        await group.create_topic("T", 1)
        where = f"127.0.0.1:{group.name_servers[0].port}"
        async with Producer("pg", where) as producer, Consumer("cg", "T", where) as consumer:
            sent = await producer.send("T", b"hello", tag="A", keys=["k1"])
            async for _ in consumer:
                break
            consumers = await mqadmin("consumerConnection", "-g", "cg", "-n", where, "--json")
            found = await mqadmin("queryMsgByUniqueKey", "-n", where, "-t", "T", "-i", sent.msg_id)
            names = {
                "id": sent.msg_id,
                "offset_id": found.lines[0].split()[-1],
                "broker": sent.queue.broker_name,
                "address": group.config("n0").address,
                "name_server": where,
                "consumer": consumers.json["connectionSet"][0]["clientId"],
                "cluster": group.config("n0").broker_cluster_name,
                "folder": tmp_path / "exported",
            }
            for line, expected in READING.items():
                words = [word.format(**names) for word in line.split()]
                result = await mqadmin(*words, "-n", where)
                assert result.code == 0, f"{line}: {result.err}"
                if isinstance(expected, list):
                    titles = "".join(expected).replace(" ", "")
                    assert titles in [row.replace(" ", "") for row in result.lines], line
                else:
                    text = expected.format(**names)
                    assert any(row.startswith(text) for row in result.lines), (
                        f"{line}\n{result.out}"
                    )
                as_json = await mqadmin(*words, "-n", where, "--json")
                assert as_json.json is not None, line
            words = ("-n", where, "-t", "T", "-p", "x", "-m", "true", "--json")
            [traced] = (await mqadmin("sendMessage", *words)).json
            shown = await mqadmin("queryMsgTraceById", "-n", where, "-i", traced["msgId"])
            assert shown.code == 0, shown.err
            assert "TOOLS_PRODUCER" in shown.lines[1], shown.out
            assert shown.lines[1].split()[-1] == "success", shown.out


async def test_another_node_leads_after_a_transfer(tmp_path):
    async with Brokers(tmp_path, nodes=3, name_servers=1) as group:
        leader = await group.leader()
        other = next(name for name in group.apps if group.apps[name] is not leader)
        where, broker = await group.name_server(), leader.config.broker_name
        route = group.name_servers[0].server.table.route
        await until(lambda: len(route("TBW102").broker_datas[0].broker_addrs) == 3)

        moved = await mqadmin("transferLeader", "-n", where, "-b", broker, "-i", other)
        shown = await mqadmin("groupStatus", "-n", where, "--json")
        refused = await mqadmin("transferLeader", "-n", where, "-b", broker, "-i", "n9")

        assert (moved.code, moved.out.startswith(f"{other} leads {broker}")) == (0, True), moved.err
        assert {row["node"]: row["role"] == "LEADER" for row in shown.json} == {
            name: name == other for name in group.apps
        }
        assert "the group has no node n9. Its nodes: n0, n1, n2" in refused.err

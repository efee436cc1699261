"""A master and importStore refuse a Java store of which they could read only a part."""

import pytest

from ledgermq.base.errors import CallerError
from ledgermq.broker.store_tools.import_store import import_java_store
from tests.integration.broker.store_tools.test_import_store import SIZE, content, java_store, quiet
from tests.support.brokers import Brokers
from tests.support.standalone import StandaloneBroker

DATA = b"x"
# What RocketMQ 5.5.0 leaves with its default settings and popConsumerKVServiceInit=true.
UNUSED = {
    "rocksdbstore/CURRENT": DATA,
    "rocksdbstore/MANIFEST-000005": DATA,
    "rocksdbstore/000004.log": b"",
    "kvStore/CURRENT": DATA,
    "kvStore/000004.log": b"",
    "compaction/position-checkpoint": DATA,
    "config/topicQueueMapping.json": b'{"topicQueueMappingInfoMap":{}}',
}
USED = [
    ("config/topics/CURRENT", DATA, "storeType=defaultRocksDB"),
    ("config/subscriptionGroups/CURRENT", DATA, "storeType=defaultRocksDB"),
    ("config/consumerOffsets/CURRENT", DATA, "storeType=defaultRocksDB"),
    ("config/metadata/CURRENT", DATA, "storeType=defaultRocksDB"),
    ("config/rdb/CURRENT", DATA, "configManagerVersion=v2"),
    ("consumequeue/CURRENT", DATA, "consume queues in RocksDB"),
    ("consumequeue_rocksdb/CURRENT", DATA, "consume queues in RocksDB"),
    ("kvStore/000011.sst", DATA, "popConsumerKVServiceEnable"),
    ("kvStore/000004.log", DATA, "popConsumerKVServiceEnable"),
    ("rocksdbstore/000013.sst", DATA, "timerRocksDBEnable, transRocksDBEnable"),
    ("consumequeue/%LMQ%a/0/00000000000000000000", DATA, "light queues"),
    ("batchconsumequeue/T/0/00000000000000000000", DATA, "BatchCQ"),
    ("compaction/compactionLog/T/0/00000000000000000000", DATA, "COMPACTION"),
    ("config/topicQueueMapping.json", b'{"topicQueueMappingInfoMap":{"T":{0:1}}}', "static topics"),
    ("config/tieredStoreMetadata.json", b"{}", "tiered storage"),
]


def write(store, files):
    for name, data in files.items():
        (store / name).parent.mkdir(parents=True, exist_ok=True)
        (store / name).write_bytes(data)


@pytest.mark.parametrize(("name", "data", "named"), USED)
async def test_a_master_refuses_and_changes_nothing(tmp_path, name, data, named):
    broker = StandaloneBroker(tmp_path)
    write(broker.folder, UNUSED | {name: data, "lock": b""})
    before = content(broker.folder)
    with pytest.raises(CallerError, match=named) as refusal:
        await broker.start()
    assert name.split("/")[0] in str(refusal.value)
    assert content(broker.folder) == before


async def test_a_master_keeps_starting_on_a_store_that_it_wrote_last(tmp_path, caplog):
    broker = StandaloneBroker(tmp_path)
    write(broker.folder, UNUSED)
    async with broker:
        await broker.create_topic("T")
        await broker.send("T", b"kept")
        assert "cannot read" not in caplog.text
        write(broker.folder, {"config/rdb/CURRENT": DATA})
        await broker.restart(kill=True)
        assert await broker.bodies() == [b"kept"]
    assert "configManagerVersion=v2" in caplog.text


async def test_import_names_every_part_that_it_cannot_read(tmp_path):
    java = java_store(tmp_path / "java")
    config = Brokers(tmp_path, **SIZE).config("n0")
    write(java, UNUSED | {"config/rdb/CURRENT": DATA, "kvStore/000011.sst": DATA})
    with pytest.raises(CallerError, match=r"config/rdb: .* ledgermq move .* kvStore: "):
        await import_java_store(config, [java], quiet)
    assert not config.dledger_dir.exists()
    for name in ("config/rdb/CURRENT", "kvStore/000011.sst"):
        (java / name).unlink()
    await import_java_store(config, [java], quiet)


@pytest.mark.parametrize("table", ["topics", "consumerOffset"])
async def test_import_refuses_a_store_without_its_tables(tmp_path, table):
    java = java_store(tmp_path / "java")
    for path in java.glob(f"config/{table}.json*"):
        path.unlink()
    with pytest.raises(CallerError, match=f"{table}.json is missing.*Copy the whole store"):
        await import_java_store(Brokers(tmp_path, **SIZE).config("n0"), [java], quiet)


async def test_import_names_lite_topics(tmp_path):
    java = java_store(tmp_path / "java")
    table = b'{"topicConfigTable":{"P":{"topicName":"P","attributes":{"message.type":"LITE"}}}}'
    write(java, {"config/topics.json": table})
    lines = []
    await import_java_store(Brokers(tmp_path, **SIZE).config("n0"), [java], lines.append)
    assert "P is a lite topic: its names start at their first messages" in lines

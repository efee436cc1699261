"""Requests 26 and 28."""

from collections.abc import Callable
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

import ledgermq
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.requests.admin import broker_info
from ledgermq.broker.retention.room.gauge import DiskGauge, Sources, empty_disk
from ledgermq.broker.services import Services
from ledgermq.broker.state.stats import BrokerStats, StoreInfo
from ledgermq.remoting.bodies.registration import DataVersion
from ledgermq.remoting.bodies.route import KVTable
from tests.unit.broker.fakes import Bench

BOOT_MS = 1_700_000_000_000


async def store_info(*_: object) -> StoreInfo:
    return StoreInfo(48, 4711, 5, 6, 0.25, 8, (3 << 30, 1000))


@pytest.fixture
def serve(monkeypatch: pytest.MonkeyPatch) -> Callable[[bool], Bench]:
    def make(is_active: bool) -> Bench:
        bench = Bench()
        monkeypatch.setattr(broker_info, "wall_ms", lambda: BOOT_MS + 93_784_000)
        monkeypatch.setattr(broker_info, "read_store_info", store_info)
        bench.serve(
            broker_info,
            node=SimpleNamespace(ready=is_active),
            stats=BrokerStats(lambda: 0, BOOT_MS),
            engine=SimpleNamespace(
                gauge=DiskGauge(BrokerConfig(), empty_disk, Sources(lambda: (0, 0), lambda: 0))
            ),
            services=Services(),
            delivery=SimpleNamespace(
                undelivered="open transactions",
                transactions=SimpleNamespace(
                    late_commits=SimpleNamespace(recent=AsyncMock(return_value={}))
                ),
            ),
            split_keys=SimpleNamespace(topics=lambda: ["Orders", "Visits"]),
        )
        return bench

    return make


async def test_configuration(serve: Callable[[bool], Bench]) -> None:
    reply = await serve(True).call(26)
    lines = reply.body.decode().splitlines()
    assert lines == sorted(lines)
    assert "brokerName=RaftNode00" in lines
    assert DataVersion.decode(reply.ext["version"].encode()).timestamp == BOOT_MS


# Figures that Java's clusterList and brokerStatus parse as numbers.
NUMBERS = [
    "sendThreadPoolQueueSize",
    "pullThreadPoolQueueSize",
    "ackThreadPoolQueueSize",
    "sendThreadPoolQueueHeadWaitTimeMills",
    "pullThreadPoolQueueHeadWaitTimeMills",
    "ackThreadPoolQueueHeadWaitTimeMills",
    "pageCacheLockTimeMills",
    "earliestMessageTimeStamp",
    "commitLogDiskRatio",
    "timerReadBehind",
    "timerOffsetBehind",
    "timerCongestNum",
    "timerEnqueueTps",
    "timerDequeueTps",
    "msgPutTotalYesterdayMorning",
    "msgPutTotalTodayMorning",
    "msgPutTotalTodayNow",
    "msgGetTotalYesterdayMorning",
    "msgGetTotalTodayMorning",
    "msgGetTotalTodayNow",
    "bootTimestamp",
    "commitLogMinOffset",
    "commitLogMaxOffset",
    "dispatchBehindBytes",
    "putMessageTimesTotal",
    # Further ones that rocketmq-exporter parses.
    "pullThreadPoolQueueCapacity",
    "queryThreadPoolQueueCapacity",
    "dispatchMaxBuffer",
    "getMessageEntireTimeMax",
    "putMessageEntireTimeMax",
    "remainTransientStoreBufferNumbs",
    "putLatency99",
    "putLatency999",
]


@pytest.mark.parametrize("is_active", [True, False])
async def test_figures(serve: Callable[[bool], Bench], is_active: bool) -> None:
    table = KVTable.decode((await serve(is_active).call(28)).body).table
    for name in NUMBERS:
        float(table[name])
    for name in ("putTps", "getTransferredTps"):
        assert [float(rate) for rate in table[name].split(" ")] == [0.0, 0.0, 0.0]
    assert table["brokerActive"] == ("true" if is_active else "false")
    assert table["undelivered"] == ("open transactions" if is_active else "")
    assert table["brokerVersionDesc"] == f"ledgermq-{ledgermq.__version__}"
    assert table["splitKeys"] == "Orders Visits"
    assert table["runtime"] == "[ 1 days, 2 hours, 3 minutes, 4 seconds ]"
    assert (table["commitLogMinOffset"], table["commitLogMaxOffset"]) == ("48", "4711")
    assert table["earliestMessageTimeStamp"] == "5"
    assert table["dispatchBehindBytes"] == "6"
    assert table["remainHowManyDataToFlush"] == "0 B"
    assert table["commitLogDiskRatio"] == "0.2500"
    assert table["sendThreadPoolQueueSize"] == "8"
    assert table["commitLogDirCapacity"] == "Total : 3.0 GiB, Free : 1000 B."
    for time in table["putMessageDistributeTime"].split(" "):
        assert time.rpartition(":")[2] == "0"

"""Request 25: keys that an operator changes while the broker runs."""

import asyncio
import dataclasses
from pathlib import Path
from types import SimpleNamespace

import pytest

from ledgermq.base.config.paths import path_of
from ledgermq.broker.config.load import KEYS, load_config
from ledgermq.broker.requests.admin import change_config
from ledgermq.namesrv.config import NamesrvConfig
from ledgermq.remoting.registry import ProcessorRegistry
from tests.unit.broker.fakes import Bench

TEXT = "# kept\nfileReservedTime=72\nbrokerName=a\nconfigBlackList=longPollingEnable\n"


class ConfigBench(Bench):
    """A bench with a configuration that was read from a file."""

    def __init__(self, file: Path) -> None:
        super().__init__()
        self.file = file
        file.write_text(TEXT)
        self.config, _ = load_config(file, {}, {})
        self.serve_config()

    def serve_config(self) -> None:
        registrar = SimpleNamespace(reconfigured=lambda: None)
        self.serve(change_config, config=self.config, registrar=registrar)


@pytest.fixture
def bench(tmp_path: Path) -> ConfigBench:
    return ConfigBench(tmp_path / "broker.conf")


async def test_a_change_applies_at_once_and_after_a_restart(bench: ConfigBench) -> None:
    await bench.call(25, body=b"fileReservedTime=48\nautoCreateTopicEnable=false\n")
    for config in (bench.config, load_config(bench.file, {}, {})[0]):
        assert config.file_reserved_hours == 48
        assert config.auto_create_topic_enable is False
    assert bench.file.read_text().startswith("# kept\nfileReservedTime=48\nbrokerName=a\n")


async def test_changes_at_the_same_time_are_all_stored(bench: ConfigBench) -> None:
    """Such as those of a script that sends one request for each key."""
    keys = "fileReservedTime", "maxMessageSize", "defaultTopicQueueNums", "deleteFileBatchMax"
    for value in range(50, 70):
        lines = {f"{key}={value}" for key in keys}
        await asyncio.gather(*(bench.call(25, body=line.encode()) for line in lines))
        assert lines <= {*bench.file.read_text().splitlines()}


@pytest.mark.parametrize(
    ("key", "value", "code"),
    [
        ("storePathRootDir", "/tmp", 16),
        ("brokerName", "b", 16),
        ("rocketmqHome", "/tmp", 16),
        ("messageStorePlugIn", "a.b.C", 16),
        ("fileReservedTime", "long", 29),
        ("fileReservedTime", "0", 29),
        ("diskMaxUsedSpaceRatio", "99", 29),
        ("longPollingEnable", "false", 16),
        ("authenticationWhitelist", "10", 29),
        ("authenticationEnabled", "false", 16),
        ("namesrvAddr", "", 29),
        ("waitTimeMillsInSendQueue", "1000", 16),
    ],
)
async def test_nothing_changes_if_one_key_is_refused(
    bench: ConfigBench, key: str, value: str, code: int
) -> None:
    refused = await bench.refusal(25, {}, body=f"deleteWhen=05\n{key}={value}\n".encode())
    assert refused.code == code
    assert key in refused.remark
    assert bench.file.read_text() == TEXT
    assert bench.config.delete_when == ("04",)


async def test_a_file_that_cannot_be_written_changes_nothing(bench: ConfigBench) -> None:
    bench.file.with_name("broker.conf.tmp").mkdir()
    refused = await bench.refusal(25, {}, body=b"deleteWhen=05\n")
    assert "broker.conf cannot be written" in refused.remark
    assert bench.config.delete_when == ("04",)


async def test_a_key_without_effect_is_refused_with_the_reason(bench: ConfigBench) -> None:
    """A restart would not help, as the text for other keys says."""
    refused = await bench.refusal(25, {}, body=b"waitTimeMillsInSendQueue=1000")
    assert "none waits in a queue" in refused.remark
    assert "restart" not in refused.remark


async def test_warns_if_the_command_line_will_undo_a_change(
    bench: ConfigBench, caplog: pytest.LogCaptureFixture
) -> None:
    bench.config, _ = load_config(bench.file, {"namesrvAddr": "a:1"}, {})
    bench.registry = ProcessorRegistry()
    bench.serve_config()
    reply = await bench.call(25, body=b"namesrvAddr=b:1")
    assert bench.config.namesrv_addr == ("b:1",)
    for told in (reply.remark, caplog.text):
        assert "the command line of this broker sets namesrvAddr, too" in told


def test_no_live_key_is_a_path_or_a_text() -> None:
    readers = {key.read.__name__ for key in KEYS.values() if key.live}
    assert not readers & {"text", "path_of", "address", "own_host", "client_host"}


def test_no_request_sets_a_path() -> None:
    """Nor a program or a class name, of which there are none: such requests took servers over."""
    live = [key for key in KEYS.values() if key.live]
    assert live
    assert not [key.name for key in live if key.read is path_of]
    fields = dataclasses.fields(NamesrvConfig)
    assert not [f.name for f in fields if f.metadata.get("live") and f.type not in (int, bool)]

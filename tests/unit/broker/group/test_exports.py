"""config/*.json of a group's broker: written for people, in upstream's form."""

import json
from pathlib import Path

import pytest

from ledgermq.broker.group.exports import Exports
from ledgermq.broker.state.metadata import Metadata
from ledgermq.broker.state.metadata_format import encode_op
from ledgermq.broker.state.parts.groups import OffsetsPut
from ledgermq.broker.state.parts.topics import TopicPut
from tests.unit.broker.fakes import topic


def put(metadata: Metadata, name: str) -> None:
    metadata.apply(metadata.applied_index + 1, 3, encode_op(TopicPut(topic(name))))


async def test_changed_table_is_written_and_previous_version_kept(tmp_path: Path) -> None:
    metadata = Metadata()
    exports = Exports(tmp_path / "config", metadata)
    await exports.joined()
    put(metadata, "T")
    metadata.apply(1, 3, encode_op(OffsetsPut({"g": {"T": {0: 9, 3: 1}}})))
    await exports.write()
    put(metadata, "U")
    await exports.close()
    config = tmp_path / "config"
    topics = json.loads((config / "topics.json").read_bytes())
    assert list(topics["topicConfigTable"]) == ["T", "U"]
    assert topics["dataVersion"] == {"counter": 2, "stateVersion": 3, "timestamp": 0}
    before = json.loads((config / "topics.json.bak").read_bytes())
    assert list(before["topicConfigTable"]) == ["T"]
    assert b'\n\t\t"T@g":{"0":9,"3":1\n\t\t}' in (config / "consumerOffset.json").read_bytes()
    assert (config / "subscriptionGroup.json").exists()


async def test_failed_export_does_not_stop_node(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    metadata = Metadata()
    (tmp_path / "config").write_text("in the way")
    exports = Exports(tmp_path / "config", metadata)
    put(metadata, "T")
    await exports.write()
    assert "not exported: " in caplog.text
    assert str(tmp_path / "config" / "topics.json") in caplog.text
    (tmp_path / "config").unlink()
    await exports.write()
    assert (tmp_path / "config" / "topics.json").exists()
    await exports.close()

"""The files that are generated from messaging.proto."""

import shutil

import pytest
from google.protobuf import descriptor_pool

from ledgermq.proxy.schema import pb
from tests.support.grpc_schema import FOLDER, is_current


def test_generated_files_are_current():
    assert is_current(FOLDER), "run ./test.sh schema"


@pytest.mark.parametrize("name", ["messaging.proto", "messaging.binpb", "pb.pyi"])
def test_a_change_of_any_file_is_detected(tmp_path, name):
    copy = shutil.copytree(FOLDER, tmp_path / "schema")
    (copy / name).write_bytes(b"\n" + (copy / name).read_bytes())
    assert not is_current(copy)


def test_messages_are_not_in_the_pool_that_official_clients_use():
    with pytest.raises(KeyError):
        descriptor_pool.Default().FindMessageTypeByName(pb.Message.DESCRIPTOR.full_name)

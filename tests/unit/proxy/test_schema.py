"""The files that are generated from messaging.proto."""

import shutil

import pytest
from google.protobuf import descriptor_pool

from ledgermq.proxy.schema import pb, wire
from tests.support.grpc_schema import FOLDER, is_current


def test_generated_files_are_current():
    assert is_current(FOLDER), "run ./test.sh run tests.support.grpc_schema"


@pytest.mark.parametrize("name", ["messaging.proto", "messaging.binpb", "pb.pyi"])
def test_a_change_of_any_file_is_detected(tmp_path, name):
    copy = shutil.copytree(FOLDER, tmp_path / "schema")
    (copy / name).write_bytes(b"\n" + (copy / name).read_bytes())
    assert not is_current(copy)


def test_messages_are_not_in_the_pool_that_official_clients_use():
    with pytest.raises(KeyError):
        descriptor_pool.Default().FindMessageTypeByName(pb.Message.DESCRIPTOR.full_name)


@pytest.mark.parametrize("text", ["", "01AB", "é" * 64, "x" * 20_000], ids=len)
@pytest.mark.parametrize("offset", [0, 127, 128, (1 << 63) - 1])
def test_responses_that_are_encoded_by_hand(text, offset):
    ok, stored = {"code": 20000}, {"code": 20000, "message": "SEND_OK"}
    acked = {"message_id": text, "receipt_handle": text + "h", "status": ok}
    response = pb.AckMessageResponse(status=ok, entries=[acked])
    assert wire.acknowledged(text, text + "h") == response.SerializeToString()
    entry = {"message_id": text, "offset": offset, "status": stored}
    response = pb.SendMessageResponse(status=stored, entries=[entry])
    assert wire.sent(text, offset) == response.SerializeToString()

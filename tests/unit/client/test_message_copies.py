"""A copy of a message has its `value`; a pickle has it, or says why not."""

import copy
import dataclasses
import json
import pickle

import msgspec
import pytest

from ledgermq import LedgerMQError

from .builders import message

COPIES = [copy.copy, copy.deepcopy, copy.replace, dataclasses.replace]


def received(deserializer=json.loads):
    found = message(0, b"[20, 35]")
    found.deserializer = deserializer
    return found


@pytest.mark.parametrize("was_read", [False, True])
@pytest.mark.parametrize("make", COPIES)
def test_a_copy_keeps_the_value(make, was_read):
    original = received()
    assert not was_read or original.value
    assert (make(original).value, make(original)) == ([20, 35], original)


def test_only_a_deep_copy_has_a_value_of_its_own():
    original = received()
    original.value.append(1)
    assert copy.copy(original).value is original.value
    assert (deep := copy.deepcopy(original).value) is not original.value
    assert deep == [20, 35, 1]


def test_a_value_that_cannot_be_copied_is_deserialized_again():
    original = received(lambda body: (n for n in json.loads(body)))
    assert list(original.value) == list(copy.deepcopy(original).value) == [20, 35]


def test_another_body_gives_another_value():
    original = received()
    assert original.value != dataclasses.replace(original, body=b"7").value == 7


@pytest.mark.parametrize("make", COPIES)
@pytest.mark.parametrize(("function", "name"), [(json.loads, "loads"), (lambda _: 1, "<lambda>")])
def test_a_pickle_names_the_deserializer(function, name, make):
    loaded = received(function)
    for _ in range(2):
        loaded = make(pickle.loads(pickle.dumps(loaded)))
        assert loaded.body == b"[20, 35]"
        with pytest.raises(LedgerMQError, match=f"its deserializer {name}"):
            _ = loaded.value


def test_without_a_deserializer_the_value_is_the_body():
    assert pickle.loads(pickle.dumps(received(None))).value == b"[20, 35]"


def test_the_deserializer_is_no_field():
    assert "deserializer" not in dataclasses.asdict(received())
    assert msgspec.json.encode(received()) == msgspec.json.encode(dataclasses.asdict(received()))

"""The type parameter of messages and consumers changes nothing at run time.

`typed_program.py` has what type checkers must know.
"""

import inspect
import json
from typing import get_args, get_origin, get_type_hints

import pytest

import ledgermq
from ledgermq import MessageExt, Pulled, sync

from .builders import message

NAMES = ["Consumer", "SimpleConsumer", "PullConsumer"]
CONSUMERS = [getattr(module, name) for module in (ledgermq, sync) for name in NAMES]


def test_the_annotation_of_a_handler_can_be_evaluated():
    def handle(message: sync.MessageExt[int]) -> None: ...

    hint = get_type_hints(handle)["message"]
    assert (get_origin(hint), get_args(hint)) == (MessageExt, (int,))


@pytest.mark.parametrize("kind", [MessageExt, Pulled, *CONSUMERS])
def test_the_annotations_of_a_class_can_be_evaluated(kind):
    assert set(get_type_hints(kind)) >= set(inspect.get_annotations(kind))
    for name, method in inspect.getmembers(kind, inspect.isfunction):
        if name == "__init__" or not name.startswith("_"):
            assert set(get_type_hints(method)) == set(inspect.get_annotations(method))


def test_a_message_has_only_slots():
    assert not hasattr(message(0), "__dict__")


@pytest.mark.parametrize("kind", CONSUMERS)
def test_a_consumer_can_be_created_with_its_type(kind):
    assert type(kind[int]("g", "T", deserializer=json.loads)) is kind


@pytest.mark.parametrize("name", NAMES)
def test_a_blocking_consumer_has_the_signature_of_its_twin(name):
    assert inspect.signature(getattr(sync, name)) == inspect.signature(getattr(ledgermq, name))

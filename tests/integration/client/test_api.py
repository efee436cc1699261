"""`import ledgermq`: the exported names, loaded on first use."""

import inspect
import pickle
import pydoc
import subprocess
import sys

import pytest

import ledgermq


@pytest.mark.parametrize("name", ledgermq.__all__)
def test_every_exported_name_can_be_imported(name):
    assert getattr(ledgermq, name) is not None


def test_names_used_in_the_readme_are_exported():
    assert {"Producer", "Consumer", "PullConsumer", "sync", "SendResult"} <= set(dir(ledgermq))
    assert {"NoLeader", "TopicNotFound", "SendTimeout", "ClientError"} <= set(dir(ledgermq))


def test_every_client_error_is_exported():
    kinds = [
        name
        for name, value in vars(ledgermq.errors).items()
        if isinstance(value, type) and value.__module__ == ledgermq.errors.__name__
    ]
    assert set(kinds) <= set(ledgermq.__all__)


def test_unknown_name_raises_attribute_error():
    with pytest.raises(AttributeError, match="no attribute 'Producr'"):
        _ = ledgermq.Producr


def test_import_does_not_load_the_client():
    code = "import sys, ledgermq; print([m for m in sys.modules if m.startswith('ledgermq.')])"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout.strip() == "[]"


@pytest.mark.thorough
@pytest.mark.parametrize(
    "code",
    [
        "from ledgermq import errors, sync, Producer",
        "from ledgermq.sync import Admin, Consumer, MessageExt, Producer, PullConsumer",
        "from ledgermq.errors import ClientError, NoLeader",
        "import ledgermq.errors, ledgermq.sync; ledgermq.sync.Producer, ledgermq.errors.NoLeader",
    ],
)
def test_modules_can_be_imported(code):
    subprocess.run([sys.executable, "-c", code], check=True)


def test_help_shows_the_methods_of_each_class():
    assert "async send(" in pydoc.plain(pydoc.render_doc(ledgermq))


@pytest.mark.parametrize(
    "kind", [k for name in ledgermq.__all__ if isinstance(k := getattr(ledgermq, name), type)]
)
def test_every_public_class_has_an_example(kind):
    assert "Example:\n" in kind.__doc__


def test_results_stay_plain_types():
    queue = ledgermq.MessageQueue("T", "a", 1)
    assert (queue, queue._replace(queue_id=2)[2]) == (("T", "a", 1), 2)
    assert isinstance(queue, tuple)
    assert pickle.loads(pickle.dumps(queue)) == queue
    assert ledgermq.SendStatus.FLUSH_DISK_TIMEOUT == 10
    assert isinstance(ledgermq.SendStatus.SEND_OK, int)


@pytest.mark.parametrize(
    "name",
    ["Admin", "Consumer", "Producer", "PullConsumer", "SimpleConsumer", "TransactionProducer"],
)
def test_sync_has_a_twin_of_every_method(name):
    kind, twin = getattr(ledgermq, name), getattr(ledgermq.sync, name)
    assert inspect.signature(twin) == inspect.signature(kind)
    for member in [m for m in vars(kind) if not m.startswith("_")]:
        assert hasattr(twin, member), member
        has_own_types = member in {"start", "close", "run", "serve", "begin"}
        if callable(getattr(kind, member)) and not has_own_types:
            assert inspect.signature(getattr(twin, member)) == inspect.signature(
                getattr(kind, member)
            )

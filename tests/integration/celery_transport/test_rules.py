"""Names, options and limits of the transport: no broker is asked."""

import os
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
from kombu import Connection

import ledgermq.celery  # noqa: F401 (makes the URLs known)
from ledgermq import InvalidArgument
from ledgermq.base.outage import Outage
from ledgermq.celery_transport import logs, names
from ledgermq.celery_transport.prefetch import MAX_REQUEST, room
from ledgermq.celery_transport.target import Options, Target

ROOT = Path(__file__).parents[3]
UUID = "0f8fad5b-d9cb-469f-a165-70867728950e"
WITHOUT_KOMBU = """
import sys

class Finder:
    def find_spec(name, path, target=None):
        if name == "kombu":
            raise ModuleNotFoundError("No module named 'kombu'", name=name)

sys.meta_path.insert(0, Finder)
import ledgermq.celery
"""


@pytest.mark.parametrize(
    ("queue", "virtual_host", "topic"),
    [
        ("celery", "", "celery"),
        ("celery", "shop", "shop-celery"),
        ("a_b", "", "a_b"),
        ("a.b", "", "a_b-69f6642c"),
        ("x" * 200, "", "x" * 90 + "-94218caa"),
    ],
)
def test_topics_of_queues(queue, virtual_host, topic):
    assert names.topic_of(queue, virtual_host) == topic


def test_names_for_virtual_hosts_that_meet():
    """Brokers store them, so they must never change."""
    assert names.owner_group("x-test-mail", "x") == "x-test-mail%host%x"
    assert names.second_topic_of("test-mail", "x") == "x-test-mail%11f6ad8e"
    assert names.is_owner_group("x-test-mail%host%", "x-test-mail")
    assert not names.is_owner_group("x-test-mail%host%x", "x-test")


@pytest.mark.parametrize(
    ("queue", "is_generated"),
    [
        (UUID, True),
        (f"celeryev.{UUID}", True),
        (f"amq.gen-{UUID}", True),
        (f"{UUID}.reply.celery.pidbox", True),
        ("celery@host.celery.pidbox", True),
        (f"job-{UUID}", False),
        ("pidbox", False),
    ],
)
def test_generated_names(queue, is_generated):
    assert names.is_generated(queue) == is_generated
    assert names.is_for_results(queue) == (queue == UUID)


def test_names_that_change_stay_different():
    assert len({names.topic_of(queue) for queue in ("a.b", "a_b", "a b", "a-b", "a|b")}) == 5
    assert names.queue_tag("a b|c") == "q.a_b_c"


@pytest.mark.parametrize(
    ("eta", "due_s"),
    [
        ("1970-01-01T00:00:10+00:00", 10),
        ("1970-01-01T01:00:10+01:00", 10),
        ("1970-01-01T00:00:10", 10),
        (None, 0),
        ("soon", 0),
    ],
)
def test_when_a_task_is_due(eta, due_s):
    assert names.due_s({"headers": {"eta": eta}}) == due_s
    assert names.due_s({}) == names.due_s({"headers": [1]}) == 0


@pytest.mark.parametrize(
    ("url", "options", "expected"),
    [
        ("ledgermq://", {}, Target("localhost:9876")),
        ("ledgermq://b:1;ledgermq://a", {}, Target("a:9876;b:1")),
        (
            "ledgermq://key:secret@a/shop",
            {"transport_options": {"invisible": 5, "max_retries": 3, "cluster": "Raft"}},
            Target("a:9876", "shop", "key", "secret", None, "Raft"),
        ),
        ("ledgermqs://a", {}, Target("a:9876", tls=())),
        ("ledgermq://a", {"ssl": True}, Target("a:9876", tls=())),
        (
            "ledgermq://a",
            {"ssl": {"ssl_ca_certs": "ca"}},
            Target("a:9876", tls=(("ca_certs", "ca"),)),
        ),
    ],
)
def test_what_a_connection_means(url, options, expected):
    assert Target.of(Connection(url, **options)) == expected


def test_all_name_servers_of_a_url_have_one_virtual_host():
    with pytest.raises(InvalidArgument, match="Write ledgermq://a:9876/shop;"):
        Target.of(Connection("ledgermq://a;b/shop"))
    connection = Connection("ledgermq://a/shop;ledgermq://b")
    connection.switch("ledgermq://b")
    assert Target.of(connection).virtual_host == "shop"


@pytest.mark.parametrize(
    ("name", "value", "advice"),
    [
        ("invisible", 1, "3 to 43200 seconds"),
        ("queues", "8", "1 or more as a whole number"),
        ("send_timeout", 0, "0.1 to 30 seconds"),
        ("send_timeout", float("nan"), "0.1 to 30 seconds"),
        ("max_redeliveries", -1, "0 or more as a whole number"),
    ],
)
def test_an_impossible_option_is_named(name, value, advice):
    with pytest.raises(InvalidArgument) as raised:
        Options.of({name: value})
    assert f"{name}={value!r} in broker_transport_options. Give {advice}" in str(raised.value)


@pytest.mark.parametrize(
    ("options", "stored", "expected"),
    [
        ({}, 3, 16),
        ({}, 100, 100),
        ({"max_retries": 0}, 16, 16),
        ({"max_retries": None}, 0, 16),
        ({"max_retries": 50}, 16, 50),
        ({"max_retries": 50}, 100, 100),
        ({"max_redeliveries": 0}, 16, 0),
        ({"max_redeliveries": 5, "max_retries": 50}, 100, 5),
    ],
)
def test_limit_of_redeliveries(options, stored, expected):
    assert Options.of(options).redeliveries(stored) == expected


@pytest.mark.parametrize(
    ("limit", "own", "others", "expected"),
    [
        (8, 0, [], 8),
        (8, 8, [], 0),
        (0, 0, [], MAX_REQUEST),
        (8, 2, [(3, 1)], 2),
        (1, 0, [(1, 0)], 1),  # the long poll of an empty queue must not keep this one waiting
        (1, 1, [(1, 0)], 0),
    ],
)
def test_room_for_messages(limit, own, others, expected):
    this = SimpleNamespace(held=own, asked=5)
    queues = [this, *(SimpleNamespace(held=held, asked=asked) for held, asked in others)]
    assert room(limit, this, queues) == expected


def test_an_outage_is_logged_once_if_it_lasts(caplog):
    clock = iter([0, 2, 3, 4, 9]).__next__
    found = Outage(logs.log, "queue a", logs._FAILOVER_S, clock)
    for _ in range(4):
        found.failed(ValueError("no leader"))
    found.over()
    found.over()
    assert [r.getMessage() for r in caplog.records] == [
        "queue a: no leader. Retrying until it succeeds",
        "queue a: recovered after 9 s",
    ]


def test_without_celery_the_error_says_what_to_install():
    done = subprocess.run(
        [sys.executable, "-P", "-c", WITHOUT_KOMBU],
        env=os.environ | {"PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert "Install it: pip install 'ledgermq[celery]'" in done.stderr

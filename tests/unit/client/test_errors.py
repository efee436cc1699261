"""Every error names the cause and the next step."""

import pickle

import pytest

from ledgermq.base.errors import CallerError, LedgerMQError
from ledgermq.client import errors as e
from ledgermq.client.decisions import Reject, Retry

CASES = [
    pytest.param(
        e.NameServerUnreachable("connect to x:1 failed: refused", "$NAMESRV_ADDR"),
        ["x:1", "refused", "$NAMESRV_ADDR", "ledgermq start"],
        id="name server",
    ),
    pytest.param(
        e.TopicNotFound("Orders", "no route"), ["Orders", "no route", "updateTopic"], id="topic"
    ),
    pytest.param(
        e.NoLeader("Orders", 3000, "route has none", nameserver="h:9;i:9"),
        ["Orders", "3000 ms", "route has none", "clusterList -n 'h:9;i:9'"],
        id="leader",
    ),
    pytest.param(
        e.SendTimeout("Orders", 50, "silence", maybe_stored=True),
        ["Orders", "50 ms", "may have been stored", "duplicates"],
        id="timeout, maybe stored",
    ),
    pytest.param(
        e.SendTimeout("Orders", 50, "silence", maybe_stored=False),
        ["was not stored", "again"],
        id="timeout, not stored",
    ),
    pytest.param(
        e.BrokerRefused("h:1", 16, "the topic[T] has no write"),
        ["h:1", "CODE: 16", "no write", "updateTopic -p"],
        id="refused",
    ),
    pytest.param(
        e.BrokerRefused("h:1", 999, None), ["no reason given", "log"], id="refused, code unknown"
    ),
    pytest.param(
        e.RequestFailed("heartbeat", "h:1", OSError("down")), ["heartbeat", "h:1", "down"], id="ask"
    ),
    pytest.param(
        e.BackgroundFailure("commit", KeyError("k")), ["commit", "KeyError", "log"], id="job"
    ),
]


@pytest.mark.parametrize(("error", "words"), CASES)
def test_the_text_names_cause_and_next_step(error, words):
    text = str(error)
    assert all(word in text for word in words), text
    assert text.endswith(error.next_step)
    assert ". " in text


@pytest.mark.parametrize(
    "error",
    [
        *(case.values[0] for case in CASES),
        *(e.SendManyFailed([ValueError("x")]), e.WrongType("what", "do"), Retry(5), Reject("x")),
    ],
    ids=lambda error: type(error).__name__,
)
def test_an_error_comes_out_of_another_process_as_it_was(error):
    found = pickle.loads(pickle.dumps(error))
    assert type(found) is type(error)
    assert (str(found), repr(vars(found))) == (str(error), repr(vars(error)))


@pytest.mark.parametrize(
    "kind",
    [e.ClientClosed, e.WrongLoop, e.ForkedClient, e.InvalidArgument],
    ids=lambda k: k.__name__,
)
def test_usage_errors_are_caller_errors(kind):
    error = kind("what", "do this")
    assert isinstance(error, CallerError)
    assert isinstance(error, e.ClientError)
    assert str(error) == "what. do this"


def test_every_error_is_a_ledgermq_error():
    assert issubclass(e.ClientError, LedgerMQError)


def test_maybe_stored_defaults_to_false():
    assert not e.TopicNotFound("t", "d").maybe_stored
    assert e.SendTimeout("t", 1, "d", maybe_stored=True).maybe_stored


def test_a_refusal_keeps_code_remark_and_address():
    error = e.BrokerRefused("h:1", 13, "too large", maybe_stored=True)
    assert (error.code, error.remark, error.address) == (13, "too large", "h:1")
    assert error.maybe_stored


def test_an_error_ends_with_the_command_of_the_remark():
    way_out = "Start one, or give these messages up: mqadmin updateTopic -t T -a +hold.unread=false"
    refusal = e.BrokerRefused("h:1", 14, f"1.5 MiB wait. {way_out}")
    assert str(refusal) == f"h:1 refused: CODE: 14  DESC: {refusal.remark}"
    assert (refusal.problem.endswith("1.5 MiB wait"), refusal.next_step) == (True, way_out)
    several = e.SendManyFailed(["ok", refusal])
    assert str(several).endswith(f"in order. {way_out}")
    assert str(several).count("mqadmin") == 1


def test_send_many_failed_counts_and_shows_the_first():
    first = e.TopicNotFound("t", "gone")
    error = e.SendManyFailed(["ok", first, "ok", e.SendTimeout("t", 1, "d", maybe_stored=True)])
    assert "2 of 4" in str(error)
    assert "gone" in str(error)
    assert error.maybe_stored
    assert error.results[1] is first


@pytest.mark.parametrize(
    ("remark", "step"),
    [
        ("AclException: No accessKey is configured in this client (h)", "access_key="),
        ("AclException: No acl config for me1. Add the account", "Check the access key"),
        ("AclException: Check signature failed for me1", "Use the secret key"),
        ("AclException: No permission for me1: it needs PUB of topic T", "updateAclConfig"),
        ("username cannot be null.", "access_key="),
        ("check signature failed.", "Use the password"),
        ("User:shop is disabled.", "mqadmin getUser"),
        ("only TLS connections are served here", "docs/security.md"),
        ("the topic[T] sending message is forbidden", "mqadmin updateTopic -p"),
        ("the consumer group G may not consume", "updateSubGroup -s"),
        ("recall failed: recallMessageEnable=false", "Correct that"),
    ],
)
def test_the_next_step_after_a_denial_is_the_one_that_helps(remark: str, step: str) -> None:
    error = e.BrokerRefused("h:1", 16, remark)
    assert (step in error.next_step, ".." in str(error)) == (True, False)

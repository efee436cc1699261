"""A consumer group's retry policy as gRPC clients get it."""

import json

import pytest

from ledgermq.proxy.client_settings import consumer_settings
from ledgermq.proxy.config import ProxyConfig
from ledgermq.proxy.schema import pb, to_ms
from ledgermq.remoting.bodies.group import SubscriptionGroupConfig


def backoff(policy, retries=16, *, misreads=False):
    fields = {"groupRetryPolicy": policy, "retryMaxTimes": retries}
    group = SubscriptionGroupConfig.decode(json.dumps(fields).encode())
    return consumer_settings(
        pb.Settings(), ProxyConfig(), group, misreads_backoff=misreads
    ).backoff_policy


def exponential(**fields):
    return {"type": "EXPONENTIAL", "exponentialRetryPolicy": fields}


def customized(*pauses):
    return {"type": "CUSTOMIZED", "customizedRetryPolicy": {"next": pauses}}


@pytest.mark.parametrize(
    ("policy", "pauses"),
    [
        (exponential(initial=1000, max=20_000, multiplier=3), [1000, 3000, 9000, 20_000]),
        (exponential(max=15_000), [5000, 10_000, 15_000]),
        (exponential(initial=1000, multiplier=0), [1000]),
        (exponential(initial=0), [0]),
        (customized(-1, 1500, 2**62), [0, 1500, 43_200_000]),
    ],
)
def test_pauses_follow_the_policy(policy, pauses):
    assert [to_ms(pause) for pause in backoff(policy).customized_backoff.next] == pauses


def test_an_empty_list_means_the_default_pauses():
    assert backoff(customized()) == backoff(None)


@pytest.mark.parametrize(
    ("policy", "expected"),
    [
        (exponential(initial=1000, max=20_000, multiplier=3), (1000, 20_000, 3)),
        (customized(15_000, 15_000), (15_000, 15_000, 2)),
    ],
)
def test_node_gets_an_exponential_policy_in_milliseconds(policy, expected):
    got = backoff(policy, misreads=True).exponential_backoff
    assert (got.initial.seconds, got.max.seconds, got.multiplier) == expected


@pytest.mark.parametrize(("retries", "attempts"), [(-1, 1), (0, 1), (2**31 - 1, 2**31 - 1)])
def test_attempts_are_a_positive_int32(retries, attempts):
    assert backoff(None, retries=retries).max_attempts == attempts

"""Which settings a consumer group has, if broker groups disagree or are silent."""

import pytest
from msgspec.structs import replace

from ledgermq.proxy.group_settings import chosen, is_automatic, merged
from ledgermq.remoting.bodies.group import GroupRetryPolicy, SubscriptionGroupConfig

DEFAULTS = SubscriptionGroupConfig(group_name="G")
JAVA_DEFAULTS = SubscriptionGroupConfig(
    group_name="G", group_retry_policy=GroupRetryPolicy.decode(b'{"type": "CUSTOMIZED"}')
)
ORDERED = SubscriptionGroupConfig(group_name="G", consume_message_orderly=True)
BY_KEY = replace(ORDERED, attributes={"order.by": "key"})
NO_RETRIES = SubscriptionGroupConfig(group_name="G", retry_max_times=0)


@pytest.mark.parametrize(
    ("reports", "silent", "has_fifo_topic", "expected"),
    [
        ({}, "", False, None),
        ({"a": None, "b": None}, "", True, DEFAULTS),
        ({"a": None}, "b", False, None),
        ({"a": None, "b": None}, "b", False, DEFAULTS),
        ({"a": DEFAULTS}, "b", False, DEFAULTS),
        ({"a": DEFAULTS}, "b", True, None),
        ({"a": JAVA_DEFAULTS, "b": NO_RETRIES}, "", False, NO_RETRIES),
        ({"a": None, "b": NO_RETRIES, "c": ORDERED}, "d", True, ORDERED),
        ({"a": ORDERED, "b": BY_KEY}, "", True, BY_KEY),
    ],
)
def test_defaults_count_last(reports, silent, has_fifo_topic, expected):
    assert chosen("G", reports, silent, has_fifo_topic=has_fifo_topic) == expected


@pytest.mark.parametrize(
    ("before", "new", "is_kept"),
    [(None, DEFAULTS, True), (ORDERED, ORDERED, True), (ORDERED, DEFAULTS, False)],
    ids=["created by a request", "unchanged", "changed by an operator"],
)
def test_the_report_of_a_silent_broker_group_lasts_until_a_change(before, new, is_kept):
    reports = merged({"silent": ORDERED, "b": before}, {"b": new})
    assert reports == {"b": new} | ({"silent": ORDERED} if is_kept else {})


def test_any_difference_shows_an_operator():
    of_mqadmin = SubscriptionGroupConfig(group_name="G", consume_broadcast_enable=False)
    settings = [DEFAULTS, JAVA_DEFAULTS, of_mqadmin, NO_RETRIES]
    assert [*map(is_automatic, settings)] == [True, True, False, False]

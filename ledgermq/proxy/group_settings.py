"""Chooses the settings of a consumer group from what the broker groups report. No I/O.

Broker groups do not share consumer groups. One that was added later lacks the consumer group, or
has created it with the defaults at its first request; neither may undo an operator's settings.
"""

from collections.abc import Collection, Mapping

from msgspec.structs import replace

from ledgermq.remoting.bodies.group import GroupRetryPolicy, SubscriptionGroupConfig

# The settings by broker name; None: no operator has set any at that broker group.
Reports = Mapping[str, SubscriptionGroupConfig | None]


def is_automatic(settings: SubscriptionGroupConfig) -> bool:
    """Whether a request could have created these settings; a missing group has them too."""
    defaults = SubscriptionGroupConfig(group_name=settings.group_name)
    rest = replace(settings, group_retry_policy=None, subscription_data_set=None)
    return rest == defaults and not _differs(settings, defaults)


def merged(before: Reports, new: Reports) -> Reports:
    """Return the new reports, and the last ones of the broker groups that have not responded.

    Those are outdated once an operator has changed or deleted the consumer group elsewhere.
    """
    is_changed = any(before.get(name) not in (None, report) for name, report in new.items())
    return new if is_changed else {**before, **new}


def chosen(
    name: str, reports: Reports, silent: Collection[str], *, has_fifo_topic: bool
) -> SubscriptionGroupConfig | None:
    """Return the settings of a consumer group; None: only a silent broker group can tell.

    Args:
        name: the consumer group.
        reports: see `merged`.
        silent: the broker groups that have not responded this time.
        has_fifo_topic: the consumer reads a FIFO topic, so defaults were probably not intended.
    """
    defaults = SubscriptionGroupConfig(group_name=name)
    found = [report for _, report in sorted(reports.items()) if report is not None]
    if set_by_operator := [report for report in found if _differs(report, defaults)]:
        return max(set_by_operator, key=lambda r: (r.is_ordered_by_key, r.consume_message_orderly))
    is_complete = bool(reports) and all(broker_name in reports for broker_name in silent)
    return defaults if is_complete or (found and not has_fifo_topic) else None


def _differs(settings: SubscriptionGroupConfig, defaults: SubscriptionGroupConfig) -> bool:
    """Whether a setting that mqproxy uses differs; Java's brokers report an empty policy."""
    policy = settings.group_retry_policy
    return (
        settings.consume_message_orderly
        or settings.retry_max_times != defaults.retry_max_times
        or policy not in (None, GroupRetryPolicy())
    )

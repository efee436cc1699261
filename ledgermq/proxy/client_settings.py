"""The settings that mqproxy decides for its clients. No I/O."""

from typing import Final

from ledgermq.remoting.bodies.group import (
    ExponentialRetryPolicy,
    GroupRetryPolicy,
    SubscriptionGroupConfig,
)
from ledgermq.remoting.names import MAX_LITE_NAME_CHARS

from .config import ProxyConfig
from .schema import pb, set_ms

# Client types of consumers.
PUSH, LITE_PUSH, LITE_SIMPLE = 2, 5, 6
FULL_BATCH: Final = 32
# What a fast, unordered push consumer may receive from a backlog; see `prefetch.Pace`.
BACKLOG_BATCH: Final = 128
# Defaults of the two retry policies. Source: CustomizedRetryPolicy and ExponentialRetryPolicy of
# RocketMQ.
_MINUTES: Final = (1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 20, 30, 60, 120)
_PAUSES_MS: Final = (1000, 5000, 10_000, 30_000, *(minutes * 60_000 for minutes in _MINUTES))
_INITIAL_MS, _MAX_MS, _MULTIPLIER = 5000, 7_200_000, 2
# Doubling from 1 ms reaches any valid pause in fewer steps.
_MAX_STEPS: Final = 64


def producer_settings(requested: pb.Settings, config: ProxyConfig) -> pb.Settings:
    """Return a producer's settings with the limits and the retry policy of mqproxy."""
    result = _copy(requested)
    result.publishing.max_body_size = config.max_message_size
    result.publishing.validate_message_type = config.enable_topic_message_type_check
    result.backoff_policy.max_attempts = config.grpc_client_producer_max_attempts
    backoff = result.backoff_policy.exponential_backoff
    set_ms(backoff.initial, config.grpc_client_producer_backoff_initial_millis)
    set_ms(backoff.max, config.grpc_client_producer_backoff_max_millis)
    backoff.multiplier = config.grpc_client_producer_backoff_multiplier
    return result


def consumer_settings(
    requested: pb.Settings,
    config: ProxyConfig,
    group: SubscriptionGroupConfig,
    *,
    misreads_backoff: bool,
) -> pb.Settings:
    """Return a consumer's settings, completed with the settings of mqproxy and of its group."""
    result = _copy(requested)
    subscription, policy = result.subscription, result.backoff_policy
    # A FIFO consumer of Java handles a response in sequence, so one key would delay the others.
    subscription.fifo = group.consume_message_orderly and not group.is_ordered_by_key
    if requested.client_type in {LITE_PUSH, LITE_SIMPLE}:
        subscription.fifo, subscription.lite_subscription_quota = True, group.lite_quota
        subscription.max_lite_topic_size = MAX_LITE_NAME_CHARS
    subscription.receive_batch_size = config.grpc_client_consumer_long_polling_batch_size
    is_unordered = requested.client_type == PUSH and not group.consume_message_orderly
    if is_unordered and subscription.receive_batch_size == FULL_BATCH:
        subscription.receive_batch_size = BACKLOG_BATCH
    wait_ms = config.grpc_client_consumer_max_long_polling_timeout_millis
    set_ms(subscription.long_polling_timeout, wait_ms)
    policy.max_attempts = max_attempts(group)
    pauses, multiplier = _pauses_ms(group.group_retry_policy or GroupRetryPolicy())
    # A longer pause would be rejected as an invisible duration.
    pauses = [min(max(pause, 0), config.max_invisible_time_mills) for pause in pauses]
    if misreads_backoff:  # see `Traits`
        backoff = policy.exponential_backoff
        backoff.initial.seconds, backoff.max.seconds = pauses[0], max(pauses)
        backoff.multiplier = multiplier
    else:
        for pause in pauses:
            set_ms(policy.customized_backoff.next.add(), pause)
    return result


def max_attempts(group: SubscriptionGroupConfig) -> int:
    """Return how often a message is delivered to a consumer group; at least once, and an int32."""
    return min(max(group.retry_max_times, 0) + 1, 2**31 - 1)


def _copy(requested: pb.Settings) -> pb.Settings:
    result = pb.Settings()
    result.CopyFrom(requested)
    result.ClearField("backoff_policy")
    result.metric.on = False
    return result


def _pauses_ms(policy: GroupRetryPolicy) -> tuple[list[int], int]:
    """Return the pauses before the retries, of which the last repeats, and their growth factor.

    An exponential policy becomes a list too, because the Python client supports only lists.
    """
    if policy.type == "CUSTOMIZED":
        custom = policy.customized_retry_policy
        return (custom.next if custom and custom.next else list(_PAUSES_MS)), _MULTIPLIER
    given = policy.exponential_retry_policy or ExponentialRetryPolicy()
    initial = _INITIAL_MS if given.initial is None else given.initial
    longest = _MAX_MS if given.max is None else given.max
    multiplier = _MULTIPLIER if given.multiplier is None else max(given.multiplier, 1)
    pauses = [min(initial, longest)]
    while (
        len(pauses) < _MAX_STEPS and (pause := min(pauses[-1] * multiplier, longest)) > pauses[-1]
    ):
        pauses.append(pause)
    return pauses, multiplier

"""The replicated retention times of topics, and the bounds of what has expired."""

from ledgermq.broker.state.metadata import Metadata
from ledgermq.broker.state.metadata_format import Op, encode_op
from ledgermq.broker.state.parts.archive import ArchiveTrim, TopicExpire
from ledgermq.broker.state.parts.topics import TimedTopicPut, TopicDelete, TopicPut
from ledgermq.remoting.bodies.registration import TopicConfig


def topic(hours: object = None) -> TopicConfig:
    attributes = {} if hours is None else {"reserve.time": str(hours)}
    return TopicConfig(topic_name="T", attributes=attributes)


def applied(*ops: Op, metadata: Metadata | None = None) -> Metadata:
    metadata = metadata or Metadata()
    for op in ops:
        metadata.apply(metadata.applied_index + 1, 1, encode_op(op))
    return metadata


def test_stored_attribute_counts_only_after_it_is_set_again() -> None:
    metadata = applied(TopicPut(topic(1)), TopicPut(topic(1)))
    expiry = metadata.expiry
    assert expiry.hours("T") == 0
    assert expiry.ignores(topic(1))
    assert b"expiry" not in metadata.dump()
    applied(TimedTopicPut(topic(1)), TopicPut(topic(1)), metadata=metadata)
    assert expiry.hours("T") == 1
    assert not expiry.ignores(topic(1))
    assert applied(TopicPut(topic()), metadata=metadata).expiry.hours("T") == 0


def test_decision_from_before_a_change_of_the_topic_has_no_effect() -> None:
    late = TopicExpire("T", 0, {0: 5})
    for changes in ([TimedTopicPut(topic(9))], [TopicDelete("T"), TimedTopicPut(topic(1))]):
        assert applied(TimedTopicPut(topic(1)), *changes, late).expiry.first_offset("T", 0) == 0


def test_first_offsets_only_rise_and_end_with_the_topic() -> None:
    metadata = applied(
        TimedTopicPut(topic(1)),
        TopicExpire("T", 0, {0: 5, 1: 2}),
        TopicExpire("T", 0, {0: 3, 1: 4}),
        TopicPut(topic()),
    )
    assert [metadata.expiry.first_offset("T", queue_id) for queue_id in range(3)] == [5, 4, 0]
    applied(TopicDelete("T"), TopicPut(topic()), metadata=metadata)
    assert metadata.expiry.first_offset("T", 0) == 0


def test_expiry_in_the_archive_does_not_activate_a_stored_attribute() -> None:
    metadata = applied(TopicPut(topic(1)), TopicExpire("T", 0, {0: 5}), TopicPut(topic(1)))
    assert (metadata.expiry.hours("T"), metadata.expiry.first_offset("T", 0)) == (0, 5)


def test_snapshot_has_the_state_at_its_start() -> None:
    metadata = applied(TimedTopicPut(topic(1)), TopicExpire("T", 0, {0: 5}), ArchiveTrim(7))
    fingerprint, slices = metadata.fingerprint(), metadata.dump_slices()
    assert applied(TopicExpire("T", 0, {0: 6}), metadata=metadata).expiry.first_offset("T", 0) == 6
    restored = Metadata()
    restored.restore(b"".join(slices))
    assert restored.fingerprint() == fingerprint
    assert (restored.expiry.first_offset("T", 0), restored.expiry.begin_pos) == (5, 7)

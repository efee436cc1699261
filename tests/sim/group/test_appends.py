"""An append is whole or absent: whole replicas, step by step."""

import pytest

from ledgermq.broker.group import node
from ledgermq.dledger.rpc import codec
from tests.sim.world import MS, S

from .calm import Calm
from .marks import Mark
from .tearing import crash_in_append
from .test_machines import fill_slowly
from .test_member_changes import calm_group


def send_batch(calm: Calm, count: int = 10) -> list[bytes]:
    records = [calm.work.record(calm.topic, 0) for _ in range(count)]
    calm.work._send_all(calm.leader, records)
    return [record.body for record in records]


def stored(calm: Calm, bodies: list[bytes]) -> int:
    return sum(body in calm.group.truth.by_body for body in bodies)


def kill_leader_after_first_push(calm: Calm) -> None:
    held = calm.followers[0].witness.held
    end = held.end
    assert calm.group.world.run_until(lambda: held.end > end, 1 * S)
    calm.leader.end()
    calm.run.recover()


def test_push_has_a_whole_append_across_log_files() -> None:
    with calm_group() as calm:
        fill_slowly(calm.leader)
        bodies = send_batch(calm, 300)
        kill_leader_after_first_push(calm)
        assert stored(calm, bodies) == 300


def test_offsets_of_one_flush_commit_together(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(node, "_MAX_OFFSETS_BYTES", 100)
    with calm_group() as calm:
        topic, own = calm.topic, calm.leader.replica.node
        fill_slowly(calm.leader)
        for group in "ABCDE":
            calm.group.promises.told((group, topic, 0), 0)
            calm.leader.call(own.commit_offset, group, topic, 0, 0)
        calm.leader.call(own.flush_offsets)
        kill_leader_after_first_push(calm)
        assert [calm.group.truth.metadata.offset(g, topic, 0) for g in "ABCDE"] == [0] * 5


def test_followers_drop_the_append_in_which_they_died() -> None:
    with calm_group() as calm:
        for member in calm.followers:
            crash_in_append(member, 0.9, member.end)
        bodies = send_batch(calm)
        calm.wait(20 * MS)
        calm.leader.end()
        for member in calm.followers:
            member.start()
        calm.run.recover()
        assert (stored(calm, bodies), calm.group.marks[Mark.APPEND_DROPPED]) == (0, 2)


def test_append_that_fits_no_frame_is_stored_unmarked(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(codec, "MAX_RECORD_BYTES", 20_000)
    with calm_group() as calm:
        bodies = send_batch(calm, 200)
        calm.wait(100 * MS)
        assert stored(calm, bodies) == 200
        assert not any(written.rest for written in calm.group.truth.entries)

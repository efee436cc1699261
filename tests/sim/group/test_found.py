"""Failures found by random runs, as short step-by-step tests; the seeds are in `found.py`."""

from collections.abc import Iterator
from contextlib import closing, suppress
from dataclasses import replace

import pytest
from msgspec import structs

from ledgermq.base.errors import PeerError, StorageError
from ledgermq.broker.interfaces import AppendResult
from ledgermq.broker.log.pending_appends import ignore
from ledgermq.broker.state.parts.log import LogBegin
from ledgermq.broker.state.parts.topics import TopicDelete, TopicPut
from ledgermq.dledger.ids import NodeId, Standing
from ledgermq.dledger.store import entry
from tests.sim.invariants import ViolationError
from tests.sim.world import MS, Loss, S

from .calm import QUIET, Calm
from .found import EARLY, ENOUGH_FAULTS, Found
from .knowledge import HeldLog, Witness
from .operator import asks_for_bootstrap
from .rules import Rules
from .run import run_seed
from .test_member_changes import advance, wipe
from .truth import Truth


@pytest.fixture
def calm() -> Iterator[Calm]:
    calm = Calm(7)
    yield calm
    calm.group.close()


@pytest.mark.thorough
@pytest.mark.parametrize("found", EARLY, ids=lambda f: f.what)
def test_seed_that_once_failed_passes(found: Found) -> None:
    outcome = run_seed(found.seed, enough_faults=ENOUGH_FAULTS)
    assert not outcome.violation, outcome.text


@pytest.mark.parametrize("sync_fails", [True, False], ids=["failed sync", "killed before it"])
@pytest.mark.traceback("this node stops: .*Input/output error")
def test_restart_syncs_a_vote_that_was_only_in_the_page_cache(calm: Calm, sync_fails: bool) -> None:
    voter = calm.followers[0]
    if sync_fails:
        voter.disk_faults = 1
    calm.group.world.net.isolate(calm.leader.name)
    hard_state = voter.replica.log._store.hard_state
    real = hard_state.save

    def save(*args: object) -> None:
        if sync_fails:
            voter.machine.disk.fail_syncs = 1
        else:
            voter.process.at_disk_call(1, voter.process.kill, "fdatasync")
        real(*args)

    hard_state.save = save
    assert calm.group.world.run_until(lambda: not voter.alive, 5 * S)
    voter.joined = False
    calm.group.world.net.isolate(voter.name)
    voter.start()
    calm.wait(20 * MS)
    known = voter.witness.hard_state
    # The rules fail the run if the power loss takes the vote that the node has loaded.
    voter.machine.power_loss(Loss.LOST)
    voter.start()
    calm.wait(20 * MS)
    assert voter.witness.hard_state == known
    calm.group.world.net.heal()
    calm.run.converge()


def test_damage_found_by_dispatch_is_repaired_from_the_leader(calm: Calm) -> None:
    node = calm.followers[0]
    calm.send([b"%d" % i for i in range(50)])
    calm.wait(3 * S)
    at = node.witness.held.at(20)
    assert at is not None
    path, offset = node.place_of(at.pos)
    node.end()
    node.hurt = "a bit of entry 20 flipped"
    node.machine.disk.rot_at(path, offset + 60)
    # Without its queues the node rebuilds them, so it reads the damaged entry.
    node.machine.disk.remove_folder(node.config.store_path_root_dir / "consumequeue")
    node.start()
    calm.wait(15 * S)
    assert node.standing is Standing.MEMBER
    calm.run.converge()
    calm.run.read_everything()


def test_node_catches_up_after_a_power_loss_without_new_writes(calm: Calm) -> None:
    node = calm.followers[0]
    calm.wait(1 * S)
    calm.send([b"%d" % i for i in range(5)])
    calm.wait(200 * MS)
    # Before the node has saved that they are committed.
    node.machine.power_loss(Loss.LOST)
    calm.wait(300 * MS)
    node.start()
    calm.run.converge()


def test_snapshot_is_sent_again_after_a_full_disk(calm: Calm) -> None:
    node, replica = calm.followers[0], calm.leader.replica
    assert replica is not None
    for _ in range(3):
        calm.send([bytes(5000) + b"%d" % i for i in range(10)])
        calm.wait(300 * MS)
    begin = replica.log.ledger.segment_begins()[-1][1]
    calm.leader.process.spawn(replica.node.change(LogBegin(index=begin)))
    calm.wait(5 * S)
    assert replica.log.begin.index == begin
    node.end()
    node.machine.disk.wipe()
    node.witness.wiped()
    node.hurt = "wiped"
    node.start()
    calm.wait(5 * MS)
    node.machine.disk.room = 0
    calm.wait(3 * S)
    assert node.standing is Standing.EMPTY
    node.machine.disk.room = None
    calm.run.converge()


def test_topic_accepts_messages_after_a_refused_deletion(calm: Calm) -> None:
    replica, target = calm.leader.replica, calm.followers[0]
    assert replica is not None
    calm.leader.call(replica.log.transfer, target.name)
    # Before it gets the order to take over.
    target.end()
    deletion = calm.leader.process.spawn(replica.node.delete_topic(calm.topic))
    calm.wait(2 * S)
    assert isinstance(deletion.exception(), PeerError)
    assert calm.leader.ready
    answers = calm.send([b"still there"])
    calm.wait(200 * MS)
    assert [a for a in answers if isinstance(a, PeerError)] == []


def test_node_with_damaged_queues_stops_even_if_it_cannot_save_the_mark(calm: Calm) -> None:
    node = calm.followers[0]
    assert node.replica is not None
    node.disk_faults = 1
    node.machine.disk.fail_writes = 1
    with suppress(StorageError):
        node.process.call(node.replica.dispatcher.give_up_queues, "a unit is broken")
    calm.wait(100 * MS)
    assert not node.alive
    calm.run.converge()


def test_a_sigterm_during_a_hand_over_loses_no_consumer_offset(calm: Calm) -> None:
    replica, topic = calm.leader.replica, calm.topic
    assert replica is not None
    calm.send([b"%d" % i for i in range(5)])
    calm.wait(1 * S)
    # The target cannot take over, so the hand-over ends only after its timeout.
    target = calm.followers[0]
    target.process.pause(3 * S)
    calm.leader.call(replica.log.transfer, target.name)
    calm.group.promises.told(("G0", topic, 0), 3)
    calm.leader.call(replica.node.commit_offset, "G0", topic, 0, 3)
    calm.leader.process.spawn(calm.leader.terminate())
    calm.wait(6 * S)
    assert calm.group.truth.metadata.offset("G0", topic, 0) == 3


def test_a_hand_over_to_the_preferred_leader_loses_no_consumer_offset() -> None:
    calm = Calm(7, replace(QUIET, preferred=True))
    group, topic = calm.group, calm.topic
    preferred = group.members[NodeId("n0")]
    if calm.leader is preferred:
        replica = preferred.replica
        assert replica is not None
        preferred.call(replica.log.transfer, calm.followers[0].name)
        assert group.world.run_until(lambda: calm.followers[0].ready, 5 * S)
    told = 0
    while not preferred.ready:
        leader = group.leader()
        replica = leader.replica if leader is not None else None
        if leader is not None and replica is not None and replica.node.takes_appends:
            told += 1
            group.promises.told(("G0", topic, 0), told)
            leader.call(replica.node.commit_offset, "G0", topic, 0, told)
        calm.wait(10 * MS)
        assert group.world.now_us < 60 * S
    # About one every 10 ms; n0 becomes the leader after 10 s without elections.
    assert told > 500
    assert group.truth.metadata.offset("G0", topic, 0) == told
    group.close()


def test_log_without_its_snapshot_may_restart_at_entry_0() -> None:
    w = Witness(NodeId("n0"), held=HeldLog(128), claim=130)
    rules = Rules([w], Truth(lambda *_: None, lambda _: None), lambda *_: True)
    header, chain = entry.encode(0, 1, 0, b"first", 0)

    with pytest.raises(ViolationError, match="durable_stays"):
        rules.recovered(w, 0, -1, 0, excused=False)
    rules.recovered(w, 0, -1, 0, excused=True)
    rules.wrote(w, header + b"first")

    assert w.held.end == 0
    assert w.held.entries[0].chain == chain


@pytest.mark.parametrize("is_empty", [True, False], ids=["new machine", "former member"])
def test_group_recovers_although_only_a_learner_has_its_list(is_empty: bool) -> None:
    # With some seeds the leader steps down before the learner has the list.
    for seed in range(7, 27):
        with closing((calm := Calm(seed)).group):
            if gives_list_to_learner(calm, is_empty):
                recovers_without_that_list(calm)
                return
    pytest.fail("no seed has given the learner its list")


def gives_list_to_learner(calm: Calm, is_empty: bool) -> bool:
    (voter, learner), net = calm.followers, calm.group.world.net
    advance(calm, None, learner)
    calm.wait(1 * S)
    learner.end()
    if is_empty:
        wipe(learner)
    net.cut(calm.leader.name, voter.name)
    advance(calm, learner, None)
    learner.start()
    return bool(calm.group.world.run_until(lambda: learner.replica.log.core.group[1], 900 * MS))


def recovers_without_that_list(calm: Calm) -> None:
    (voter, learner), net = calm.followers, calm.group.world.net
    # One of two voters loses its store, and the other one has never heard of the learner.
    wipe(calm.leader)
    net.reset(calm.leader.name, voter.name)
    net.heal()
    calm.leader.start()
    learner.end()
    learner.start()
    calm.wait(10 * S)
    assert learner.name not in voter.replica.log.members.now
    assert asks_for_bootstrap(voter)
    calm.run.operator.start()
    assert calm.group.world.run_until(calm.group.leader, 5 * S)


@pytest.mark.parametrize("how", ["transfer", "give_way"])
def test_transfer_answers_sends_that_wait_for_the_leaders_fsync(calm: Calm, how: str) -> None:
    leader, (target, absent) = calm.leader, calm.followers
    absent.end()
    calm.wait(1 * S)
    leader.machine.disk.slow_us = 100 * MS
    answers = calm.send([b"a", b"b"])
    leader.call(getattr(leader.replica.log, how))
    assert calm.group.world.run_until(lambda: target.ready, 2 * S)
    assert [type(answer) for answer in answers] == [AppendResult] * 2


@pytest.mark.parametrize("stops", [False, True])
def test_transfer_answers_sends_that_are_committed_but_not_dispatched(calm, stops):
    """Dispatch waits while the files of a deleted topic of the same name are removed."""
    leader, replica = calm.leader, calm.leader.replica
    create = TopicPut(config=structs.replace(replica.metadata.topics[calm.topic], topic_name="X"))
    leader.call(replica.node._append_op, create, ignore)
    calm.wait(1 * S)
    leader.machine.disk.slow_us = 20 * MS
    for op in (TopicDelete(name="X"), create):
        leader.call(replica.node._append_op, op, ignore)
    answers = calm.send([b"a", b"b"])
    leader.call(replica.log.transfer)
    assert calm.group.world.run_until(lambda: leader.running and not replica.node.ready, 2 * S)
    assert answers == []
    if stops:
        leader.call(replica.node.halt, "this node stops")
    calm.wait(2 * S)
    assert [type(answer) for answer in answers] == [PeerError if stops else AppendResult] * 2

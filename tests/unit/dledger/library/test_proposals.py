"""The rules for forwarding and retries; tests/sim/library runs them under faults."""

from ledgermq.dledger.embedded import proposals
from ledgermq.dledger.embedded.proposals import Batch, Call, Gap, Inbox, NoRoom, Outbox


def outbox_with(*sizes, token=None):
    outbox = Outbox(origin=7)
    outbox.on_term(1)
    add(outbox, *sizes, token=token)
    return outbox


def add(outbox, *sizes, token=None):
    for size in sizes:
        outbox.add(Call(0, bytes(size), token, 60_000, None))


def numbers(calls):
    return [call.number if isinstance(call, Call) else call[0] for call in calls]


def test_leader_drops_repetitions_gaps_and_other_terms():
    outbox, inbox = outbox_with(1, 1), Inbox()
    first, _ = outbox.next_batch()
    add(outbox, 1)
    second, _ = outbox.next_batch()
    assert inbox.take(second, 1) == Gap(7, second.attempt)
    taken = [(first, 2), (first, 1), (first, 1), (second, 1)]
    assert [numbers(inbox.take(*one)) for one in taken] == [[], [1, 2], [], [3]]


def test_calls_go_to_a_new_leader_only_after_an_entry_of_its_term():
    outbox = outbox_with(1, 1)
    outbox.next_batch()
    add(outbox, 1)
    assert not outbox.is_due(2)
    outbox.on_applied(1)
    outbox.on_term(2)
    batch, _ = outbox.next_batch()
    assert (batch.term, batch.after, numbers(batch.calls)) == (2, 0, [2, 3])


def test_outcome_is_unknown_only_while_the_term_of_the_attempt_lasts():
    outbox = outbox_with(1, 1)
    outbox.next_batch()
    add(outbox, 1)
    sent, unsent = outbox.remove(1), outbox.remove(3)
    assert (outbox.may_be_stored(sent), outbox.may_be_stored(unsent)) == (True, False)
    outbox.on_term(2)
    assert not outbox.may_be_stored(outbox.remove(2))


def test_call_with_the_token_of_another_term_is_not_sent():
    outbox = outbox_with(1, token=1)
    assert numbers(outbox.next_batch()[0].calls) == [1]
    outbox.on_term(2)
    batch, stale = outbox.next_batch()
    assert (batch.calls, numbers(stale)) == ([], [1])


def test_call_whose_refusal_was_lost_never_follows_a_later_one():
    outbox = outbox_with(1, 1, 1, 1)
    outbox.next_batch()
    assert outbox.on_no_room(NoRoom(2, 7, 1, 4)) == []
    assert numbers(outbox.on_no_room(NoRoom(1, 7, 2, 2))) == [2]
    applied, overtaken = outbox.on_applied(3)
    assert numbers([applied, *overtaken, *outbox.take_all()]) == [3, 1, 4]


def test_snapshot_hides_only_the_sent_calls():
    outbox = outbox_with(1)
    outbox.next_batch()
    add(outbox, 1)
    assert numbers(outbox.on_snapshot(3)) == [1]
    assert numbers(outbox.next_batch()[0].calls) == [2]


def batches_within(outbox, end_ms):
    batches = []
    for now_ms in range(0, end_ms, 50):
        assert outbox.on_tick(now_ms) == []
        while outbox.is_due(1):
            batches.append(outbox.next_batch()[0])
    return batches


def test_slow_leader_gets_probes_and_no_repetitions():
    outbox = outbox_with(4 << 20, *[10] * 5000)
    batches = batches_within(outbox, 10_000)
    assert [call[0] for batch in batches for call in batch.calls] == list(range(1, 5002))
    assert (batches[-1].after, batches[-1].calls) == (5001, [])
    assert len(outbox.on_tick(60_000)) == 5001


def test_lost_calls_are_repeated_once_for_all_probes_that_show_the_loss():
    outbox, inbox, repeated = outbox_with(1, 1), Inbox(), []
    _lost, *probes = batches_within(outbox, 1000)
    assert len(probes) == 4
    for probe in probes:
        outbox.on_gap(inbox.take(probe, 1))
        repeated += batches_within(outbox, 50)
    assert [numbers(batch.calls) for batch in repeated] == [[1, 2]]


def test_leader_remembers_a_limited_number_of_origins(monkeypatch):
    monkeypatch.setattr(proposals, "MAX_ORIGINS", 1)
    inbox, calls = Inbox(), [(1, 0, b"")]
    inbox.take(Batch(1, 7, 0, 0, calls), 1)
    rooms = [inbox.has_room(Batch(term, at, 0, 0, calls)) for term, at in ((1, 7), (1, 8), (2, 8))]
    assert rooms == [True, False, True]

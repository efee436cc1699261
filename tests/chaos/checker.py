"""Checks a history of requests and answers against rules. Pure: no I/O.

Each rule yields its violations. `test_checker.py` has a history that violates it.
"""

from bisect import bisect_left
from collections import defaultdict, deque
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping
from itertools import pairwise
from typing import NamedTuple

from ledgermq.local.chaos.auditing.calls import key_order_in_log, own_record, stored_once

from .history import Delayed, History, KeyedHistory, MaxSeen, Outcome, Queue, Send, Transaction

MS = 1_000_000
# A consumer that commits all the time has a longer pause only after a failure.
PAUSE_NS = 250 * MS
# A clock fault is recorded up to this long after its begin.
CLOCK_SLACK_NS = 1000 * MS
# Maximum number of reported violations per rule.
MOST = 20


class Violation(NamedTuple):
    """A violated rule and the details."""

    rule: str
    text: str


Rule = Callable[[History], Iterator[str]]


def check(history: History, *, lost_progress_ms: int) -> list[Violation]:
    """Return all violations.

    Args:
        history: history of a run, with the content of all replicas after the repair.
        lost_progress_ms: a consumer group may lose the offsets committed in this time before a
            failure.
    """
    rules: dict[str, Rule] = {
        "stored_at_acknowledged_offset": stored_at_acknowledged_offset,
        "only_sent_messages": only_sent_messages,
        "at_most_once": at_most_once,
        "offsets_dense": offsets_dense,
        "replicas_equal": replicas_equal,
        "real_time_order": real_time_order,
        "acknowledged_is_visible": acknowledged_is_visible,
        "max_never_falls": max_never_falls,
        "read_messages_stay": read_messages_stay,
        "progress_kept": lambda h: progress_kept(h, lost_progress_ms * MS),
        "delivered_to_groups": delivered_to_groups,
        "topics_kept": topics_kept,
        "delays_kept": delays_kept,
        "one_outcome": one_outcome,
        "open_transactions_end": open_transactions_end,
    }
    of_calls = {rule.__name__: rule for rule in (own_record, stored_once, key_order_in_log)}
    found = _violations(rules, history) + _violations(of_calls, history.awaited)
    return found + check_keyed(history.grpc)


def check_keyed(history: KeyedHistory) -> list[Violation]:
    """Return the violations of the rules for gRPC clients."""
    rules = keyed_delivered, keys_in_order, hidden_within_lease, no_failure
    return _violations({rule.__name__: rule for rule in rules}, history)


def _violations[T](
    rules: Mapping[str, Callable[[T], Iterator[str]]], history: T
) -> list[Violation]:
    return [
        Violation(name, text)
        for name, rule in rules.items()
        for _, text in zip(range(MOST), rule(history), strict=False)
    ]


def stored_at_acknowledged_offset(h: History) -> Iterator[str]:
    """An acknowledged message is at its queue offset on every replica."""
    places = _places(h)
    for send in h.sends:
        if send.outcome is not Outcome.OK:
            continue
        for node, held in places.items():
            found = held.get((send.queue, send.offset))
            if found != send.value:
                what = "nothing" if found is None else repr(found)
                yield f"{_describe_send(send)} and {node} has {what} there"


def only_sent_messages(h: History) -> Iterator[str]:
    """Every stored or shown message was sent to that queue and not refused."""
    sent: tuple[Send | Delayed | Transaction, ...] = (*h.sends, *h.delayed, *h.transactions)
    allowed = {(s.queue, s.value) for s in sent if s.outcome is not Outcome.FAILED}
    for queue, offset, value, where in _all_read(h):
        if (queue, value) not in allowed:
            yield f"{where} has {value!r} at {offset} of {_name(queue)}, which was not sent there"


def at_most_once(h: History) -> Iterator[str]:
    """A message is stored at most once."""
    for node, queues in h.replicas.items():
        first: dict[str, tuple[Queue, int]] = {}
        for queue, records in queues.items():
            for offset, value in records:
                before = first.setdefault(value, (queue, offset))
                if before != (queue, offset):
                    yield (
                        f"{node} has {value!r} at {before[1]} of {_name(before[0])} and at"
                        f" {offset} of {_name(queue)}"
                    )


def offsets_dense(h: History) -> Iterator[str]:
    """Offsets of a queue have no gaps."""
    for node, queues in h.replicas.items():
        for queue, records in queues.items():
            for (before, _), (offset, _) in pairwise(records):
                if offset != before + 1:
                    yield f"{node}: {offset} follows {before} in {_name(queue)}"


def replicas_equal(h: History) -> Iterator[str]:
    """All replicas have the same messages after the repair."""
    nodes = list(h.replicas)
    for node in nodes[1:]:
        first, other = h.replicas[nodes[0]], h.replicas[node]
        for queue in sorted({*first, *other}):
            mine, theirs = first.get(queue, []), other.get(queue, [])
            if mine != theirs:
                at = next(
                    (n for n, (a, b) in enumerate(zip(mine, theirs, strict=False)) if a != b),
                    min(len(mine), len(theirs)),
                )
                yield (
                    f"{_name(queue)} differs from message {at} on: {nodes[0]} has"
                    f" {mine[at : at + 1]}, {node} has {theirs[at : at + 1]}"
                )


def real_time_order(h: History) -> Iterator[str]:
    """A message acknowledged before another send began is stored before it.

    This is true for a queue if each send takes effect at one moment between request and answer.
    """
    for queue, stored in _stored_sends(h).items():
        latest: Send | None = None  # the send with a smaller offset that began last
        for offset, send in stored:
            acknowledged = send.outcome is Outcome.OK
            if latest is not None and acknowledged and send.ended_ns < latest.begun_ns:
                yield (
                    f"{_name(queue)}: {send.value!r} at {offset} was acknowledged before"
                    f" {latest.value!r} was sent, which is stored before it"
                )
            if latest is None or send.begun_ns > latest.begun_ns:
                latest = send


def acknowledged_is_visible(h: History) -> Iterator[str]:
    """After an acknowledgement the leader's queue end includes the message."""
    known: dict[Queue, list[Known]] = defaultdict(list)
    for send in h.sends:
        if send.outcome is Outcome.OK:
            known[send.queue].append(Known(send.ended_ns, send.offset + 1))
    for seen, least in _below(_asked_of_leaders(h), known):
        yield f"{_describe_max(seen)}, and the message at {least - 1} had been acknowledged"


def max_never_falls(h: History) -> Iterator[str]:
    """The queue end that leaders return never decreases."""
    known: dict[Queue, list[Known]] = defaultdict(list)
    for seen in h.max_seen:
        if seen.as_leader:
            known[seen.queue].append(Known(seen.ended_ns, seen.max_offset))
    for record in h.records_seen:
        known[record.queue].append(Known(record.ended_ns, record.offset + 1))
    for later, least in _below(_asked_of_leaders(h), known):
        yield f"{_describe_max(later)}, and {least} had been seen before"


def read_messages_stay(h: History) -> Iterator[str]:
    """Every message that a client has read is on every replica after the repair."""
    places = _places(h)
    for seen in h.records_seen:
        for node, held in places.items():
            found = held.get((seen.queue, seen.offset))
            if found != seen.value:
                yield (
                    f"{seen.node} showed {seen.value!r} at {seen.offset} of {_name(seen.queue)};"
                    f" at the end {node} has {'nothing' if found is None else repr(found)} there"
                )


def progress_kept(h: History, lost_ns: int) -> Iterator[str]:
    """A consumer group loses only offsets committed within `lost_ns` before a failure.

    After a failure there is a pause between commits, unless later commits are kept. So only the end
    of each series of commits without a pause may be lost.
    """
    told: dict[tuple[str, Queue], list[Known]] = defaultdict(list)
    # Commits without an answer may take effect at any time and set the group back.
    late: set[tuple[str, Queue, int]] = set()
    for commit in h.commits:
        if commit.outcome is Outcome.OK:
            told[commit.group, commit.queue].append(Known(commit.ended_ns, commit.offset))
        else:
            late.add((commit.group, commit.queue, commit.offset))
    for known in told.values():
        known.sort()
    for seen in h.progress_seen:
        if (seen.group, seen.queue, seen.offset) in late:
            continue
        known = told.get((seen.group, seen.queue), [])
        end = bisect_left(known, Known(seen.begun_ns, -1))
        latest: Known | None = None
        for at in range(end - 1, -1, -1):
            if known[at].least <= seen.offset:
                break
            if latest is None or known[at + 1].from_ns - known[at].from_ns > PAUSE_NS:
                latest = known[at]
            lost_ms = (latest.from_ns - known[at].from_ns) // MS
            if lost_ms * MS > lost_ns:
                yield (
                    f"{seen.group} is at {seen.offset} of {_name(seen.queue)}, and had committed"
                    f" {known[at].least} {lost_ms} ms before {latest.least}"
                )
                break


def delivered_to_groups(h: History) -> Iterator[str]:
    """A group that reads all queues to their ends gets all acknowledged messages."""
    for group, queues in h.delivered.items():
        for send in h.sends:
            if send.outcome is Outcome.OK and send.offset not in queues.get(send.queue, ()):
                yield f"{_describe_send(send)} and {group} never got it"


def topics_kept(h: History) -> Iterator[str]:
    """A created topic exists on every node with all its queues."""
    for made in h.topics_made:
        for node, topics in h.topics.items():
            if made.outcome is Outcome.OK and topics.get(made.topic) != made.queues:
                yield (
                    f"{made.topic} was created with {made.queues} queues, and {node} has"
                    f" {topics.get(made.topic, 'no such topic')}"
                )


def delays_kept(h: History) -> Iterator[str]:
    """An acknowledged delayed message is delivered, and none is seen too early.

    A group tolerates clocks that are wrong by up to a minute. So a message that has waited during a
    clock fault may be early.
    """
    delayed = {d.value: d for d in h.delayed}
    for seen in h.records_seen:
        sent = delayed.get(seen.value)
        if sent is None or seen.wall_ns >= sent.wall_ns + sent.delay_ms * MS:
            continue
        if not any(
            begun_ns - CLOCK_SLACK_NS < seen.ended_ns and sent.begun_ns < ended_ns
            for begun_ns, ended_ns in h.clock_steps
        ):
            waited_ms = (seen.wall_ns - sent.wall_ns) // MS
            yield f"{seen.node} got {seen.value!r} after {waited_ms} ms, not {sent.delay_ms}"
    for node, values in _values(h).items():
        for sent in h.delayed:
            if sent.outcome is Outcome.OK and sent.value not in values:
                yield f"{sent.value!r} was acknowledged and not delivered at {node}"


def one_outcome(h: History) -> Iterator[str]:
    """A committed message is delivered, and one that was rolled back is not."""
    for sent in h.transactions:
        if len(sent.confirmed) > 1:
            yield f"both the commit and the rollback of {sent.value!r} were confirmed"
    for node, values in _values(h).items():
        for sent in h.transactions:
            if sent.value in values and True not in sent.possible:
                yield f"{node} has {sent.value!r}, which was not committed"
            is_committed = sent.outcome is Outcome.OK and sent.possible == {True}
            if sent.value not in values and is_committed:
                yield f"{node} lacks {sent.value!r}, which was committed"


def open_transactions_end(h: History) -> Iterator[str]:
    """The broker asks about each transaction without a decision."""
    for sent in h.transactions:
        if sent.outcome is Outcome.OK and not sent.decisions:
            yield f"the producer of {sent.value!r} was never asked for its outcome"


# --- gRPC clients -----------------------------------------------------------------------------


def keyed_delivered(h: KeyedHistory) -> Iterator[str]:
    """Every consumer group gets every acknowledged message."""
    for group in h.handled:
        for message in sorted(h.due - h.first_deliveries(group).keys()):
            yield f"{message} was acknowledged and {group} never got it"


def keys_in_order(h: KeyedHistory) -> Iterator[str]:
    """An ordered group first gets a message after it has handled the earlier ones of its key."""
    for group in h.ordered & h.handled.keys():
        latest: dict[str, tuple[int, bool]] = {}
        for (key, number), is_end in dict.fromkeys(event[:2] for event in h.handled[group][:]):
            if key and (before := latest.get(key, (-1, False))) > (number, is_end):
                yield f"{group} got {before[0]} of {key} before it had handled {number}"
            latest[key] = number, is_end


def hidden_within_lease(h: KeyedHistory) -> Iterator[str]:
    """A message waits at most `hidden_ns` after its acknowledgement, and after each fault.

    In an ordered group, it also waits for the message before it.
    """
    for group in h.handled:
        delivered, previous = h.first_deliveries(group), dict[str, int]()
        for message, since_ns in h.acked.copy().items():
            until_ns = delivered.get(message, h.observed_ns)
            if group in h.ordered:
                since_ns = max(since_ns, previous.get(message.key, 0))  # noqa: PLW2901
                previous[message.key] = until_ns
            if (waited_ns := _longest_calm(h.outages, since_ns, until_ns)) > h.hidden_ns:
                yield f"{message} was hidden from {group} for {waited_ns // MS} ms without a fault"


def no_failure(h: KeyedHistory) -> Iterator[str]:
    """No client gives up, and there is no dead letter, because no handler fails."""
    yield from h.failures
    yield from (f"{group} has dead letters" for group in h.dead_letters)


def _longest_calm(outages: Iterable[tuple[int, int]], since_ns: int, until_ns: int) -> int:
    """Return the length of the longest part of a period that has no outage."""
    longest_ns = 0
    for begun_ns, ended_ns in sorted(outages):
        longest_ns = max(longest_ns, min(begun_ns, until_ns) - since_ns)
        since_ns = max(since_ns, ended_ns)
    return max(longest_ns, until_ns - since_ns)


# --- inside -----------------------------------------------------------------------------------


class Known(NamedTuple):
    """A lower bound of a number from some moment on."""

    from_ns: int
    least: int


class Asked[T](NamedTuple):
    """A number in an answer, with the time of the request."""

    begun_ns: int
    number: int
    answer: T


def _below[K: Hashable, T](
    asked: Mapping[K, list[Asked[T]]], known: Mapping[K, list[Known]]
) -> Iterator[tuple[T, int]]:
    """Yield answers below the lower bound known before their request, with that bound."""
    for key, answers in asked.items():
        facts = deque(sorted(known.get(key, [])))
        least = 0
        for question in sorted(answers, key=lambda a: a.begun_ns):
            while facts and facts[0].from_ns < question.begun_ns:
                least = max(least, facts.popleft().least)
            if question.number < least:
                yield question.answer, least


def _asked_of_leaders(h: History) -> dict[Queue, list[Asked[MaxSeen]]]:
    asked: dict[Queue, list[Asked[MaxSeen]]] = defaultdict(list)
    for seen in h.max_seen:
        if seen.as_leader:
            asked[seen.queue].append(Asked(seen.begun_ns, seen.max_offset, seen))
    return asked


def _describe_max(seen: MaxSeen) -> str:
    return f"{seen.node} returned {seen.max_offset} for {_name(seen.queue)}"


def _places(h: History) -> dict[str, dict[tuple[Queue, int], str]]:
    return {
        node: {(q, offset): value for q, records in queues.items() for offset, value in records}
        for node, queues in h.replicas.items()
    }


def _values(h: History) -> dict[str, set[str]]:
    """Return the values that each node has."""
    return {
        node: {value for records in queues.values() for _, value in records}
        for node, queues in h.replicas.items()
    }


def _all_read(h: History) -> Iterable[tuple[Queue, int, str, str]]:
    for node, queues in h.replicas.items():
        for queue, records in queues.items():
            for offset, value in records:
                yield queue, offset, value, node
    for seen in h.records_seen:
        yield seen.queue, seen.offset, seen.value, seen.node


def _stored_sends(h: History) -> dict[Queue, list[tuple[int, Send]]]:
    """Return the stored sends of each queue by offset, from the answers and the replicas."""
    by_value = {send.value: send for send in h.sends}
    found: dict[Queue, dict[int, Send]] = defaultdict(dict)
    for send in h.sends:
        if send.outcome is Outcome.OK:
            found[send.queue].setdefault(send.offset, send)
    for queues in h.replicas.values():
        for queue, records in queues.items():
            for offset, value in records:
                if value in by_value:
                    found[queue].setdefault(offset, by_value[value])
    return {queue: sorted(sends.items()) for queue, sends in found.items()}


def _describe_send(send: Send) -> str:
    return f"{send.value!r} was acknowledged at {send.offset} of {_name(send.queue)}"


def _name(queue: Queue) -> str:
    return f"{queue.topic}/{queue.queue_id}"

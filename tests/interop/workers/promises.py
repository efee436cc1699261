"""What docs/keys.md promises. Each docstring is a row of a table in docs/internals/testing.md."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from itertools import accumulate
from uuid import NAMESPACE_OID, uuid5

from tests.interop.workers.cell import TWO_SHAPES, WAIT_S, Cell

Row = Callable[[Cell], None]

KEYS = ["17", "1", "7", "user_42", *(f"session-{uuid5(NAMESPACE_OID, str(n))}" for n in range(8))]
# One less than the small prefetch.
STUCK = [f"account-{n}" for n in range(100, 107)]
SLOW = STUCK[:1]
NEVER = 10**9
# Longer than a lease.
SLOW_MS = 60_000
# Shorter than a long poll.
SOON_S = 12


def order(cell: Cell) -> None:
    """One consumer holds a key at a time, and gets its messages in order."""
    cell.create()
    cell.start(KEYS)
    cell.start(KEYS)
    cell.send(KEYS, 3, ms=50)
    cell.finished(KEYS)
    cell.ran_in_order(KEYS)


def stuck_keys(cell: Cell) -> None:
    """Seven hung or failing keys, two with a backlog, delay no other."""
    cell.create()
    cell.send(STUCK[:4], ms=NEVER)
    cell.send(STUCK[4:], failures=NEVER)
    cell.send([STUCK[0], STUCK[-1]], 9)
    cell.start(STUCK + KEYS)
    cell.begun(STUCK)
    cell.send(KEYS)
    cell.finished(KEYS)
    cell.expect("no later message", lambda t: not any(step.number for step in cell.steps(t)))


def turns(cell: Cell) -> None:
    """Keys take turns, and none waits for a long poll."""
    cell.create()
    cell.send(SLOW, 12, ms=8000)
    cell.start(SLOW + KEYS[:8])
    cell.begun(SLOW)
    for key in KEYS[:8]:
        cell.send([key])
        cell.finished([key], SOON_S)


def prefetch(cell: Cell) -> None:
    """A consumer with a full prefetch takes no further key."""
    cell.create(TWO_SHAPES)
    cell.send(STUCK + KEYS, ms=15_000)
    cell.start(STUCK + KEYS)
    cell.expect("the first end", lambda topic: cell.steps(topic, "done"), WAIT_S)

    def is_within_limit(topic: str) -> bool:
        shape = cell.topics[topic]
        running = accumulate(1 if step.name == "begin" else -1 for step in cell.steps(topic))
        # A client makes its first receive before it has counted its other assignments.
        return max(running) <= sum(shape.prefetch // (n + 1) for n in range(shape.broker_groups))

    cell.expect("the limit", is_within_limit)


def retries(cell: Cell, *, by_key: bool = True) -> None:
    """A key waits for its retries, and continues after a dead letter."""
    cell.create(TWO_SHAPES, retries=1, by_key=by_key)
    keys = once, always = STUCK[:2]
    cell.send([once], failures=1)
    cell.send([always], failures=NEVER)
    cell.send(keys, 3)
    cell.start(keys)
    cell.finished([once])
    cell.finished([always], first=1)
    cell.ran_in_order(keys)
    letters = cell.site.admin.dead_letters
    cell.expect(
        "a dead letter",
        lambda t: {one.message.body.decode().split()[0] for one in letters(t)} == {always},
        WAIT_S,
    )


def whole_queues(cell: Cell) -> None:
    """The same holds in a FIFO group that leases whole queues."""
    retries(cell, by_key=False)


def skip_key(cell: Cell) -> None:
    """`skipKey` frees a key whose handler hangs."""
    cell.create(TWO_SHAPES)
    cell.send(SLOW, ms=NEVER)
    cell.send(SLOW, 2)
    cell.start(SLOW)
    cell.begun(SLOW)
    for topic in cell.topics:
        cell.site.admin.skip_key(topic, topic, *SLOW)
    cell.finished(SLOW, first=1)


def simple_consumer(cell: Cell) -> None:
    """A simple consumer gets all keys, each in order."""
    cell.create(TWO_SHAPES)
    cell.start(KEYS, kind="simple")
    cell.send(KEYS, 3)
    cell.finished(KEYS)
    cell.ran_in_order(KEYS)


def crash(cell: Cell) -> None:
    """If a consumer dies, only its keys wait, until their leases end."""
    cell.create(TWO_SHAPES)
    cell.send(SLOW, ms=NEVER)
    with cell.site.worker() as doomed:
        cell.start(SLOW, doomed)
        cell.begun(SLOW)
        cell.start(SLOW + KEYS)
    cell.send(KEYS)
    cell.finished(KEYS)
    cell.expect("a redelivery", lambda t: sum(s.key in SLOW for s in cell.steps(t)) == 2, WAIT_S)


def shutdown(cell: Cell, keys: list[str] = STUCK, ms: int = 5000) -> None:
    """A shutdown keeps the order, with handlers of 5 s."""
    cell.create(TWO_SHAPES)
    leaving = cell.start(keys)
    cell.site.together.wait()  # the starts of other cells must not delay the shutdown
    cell.send(keys, ms=ms)
    cell.send(keys, 2)
    cell.begun(keys)
    with ThreadPoolExecutor(1) as pool:
        closing = pool.submit(cell.tell, leaving, "close")
        cell.site.together.wait()
        cell.start(keys)
        closing.result()
    cell.expect("the slow handlers' end", lambda topic: cell.steps(topic, "done"), WAIT_S)
    cell.ran_in_order(keys)
    cell.finished(keys)
    cell.ran_in_order(keys)


def slow_shutdown(cell: Cell) -> None:
    """A shutdown keeps the order, with a handler of 60 s."""
    shutdown(cell, SLOW, SLOW_MS)


def _keeps_key_through_fault(cell: Cell, ms: int) -> None:
    cell.create(TWO_SHAPES)
    keys = slow, quick = STUCK[:2]
    cell.start(keys)
    cell.send(keys)
    cell.finished(keys)
    cell.site.together.wait()
    cell.send([slow], ms=ms)
    cell.send([quick], ms=1000)  # docs/leases.md excludes the first 0.2 s
    cell.expect("a lease", lambda topic: len(cell.steps(topic)) >= 7, WAIT_S)
    cell.site.fault.wait()
    cell.send(keys)
    cell.finished(keys)
    cell.ran_in_order(keys)
    cell.expect("no repeat", lambda t: sum(s.key == slow for s in cell.steps(t, "begin")) == 3)


def killed_proxy(cell: Cell) -> None:
    """A handler of 60 s keeps its key when `mqproxy` is killed."""
    _keeps_key_through_fault(cell, SLOW_MS)


def failover(cell: Cell) -> None:
    """Leases, acknowledgements and subscriptions survive a failover."""
    _keeps_key_through_fault(cell, 15_000)


def own_names(cell: Cell, model: str = "Shared") -> None:
    """A subscriber gets only its names, and the next one continues at its position."""
    cell.create(TWO_SHAPES, model=model)
    own = KEYS[::3]
    cell.send(KEYS)
    first = cell.start(own)
    cell.finished(own, SOON_S)
    if model == "Shared":
        cell.tell(first, "unsubscribe", *own)
    second = cell.start(own)
    cell.send(KEYS)
    cell.finished(own, SOON_S)
    expected = sorted((key, n, member) for key in own for n, member in enumerate((first, second)))
    cell.expect(
        "the owners",
        lambda t: sorted((s.key, s.number, s.member) for s in cell.steps(t, "begin")) == expected,
    )


def exclusive_names(cell: Cell) -> None:
    """An exclusive name belongs to its latest subscriber."""
    own_names(cell, "Exclusive")

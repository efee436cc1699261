"""The core's view of the log: the term of each index, stored as runs."""

from bisect import bisect_right
from collections.abc import Iterable

from ledgermq.dledger.errors import InvariantError
from ledgermq.dledger.ids import NONE


class LogView:
    """Runs of entries with equal terms, behind a base: the last entry that was removed.

    Memory use depends on the number of terms, not of entries.
    Invariant: terms and first indexes increase strictly from run to run; no term is below
    base_term; the first run starts at base_index + 1.
    """

    __slots__ = ("_firsts", "_terms", "base_index", "base_term", "last_index")

    def __init__(
        self,
        runs: Iterable[tuple[int, int]] = (),
        base_index: int = NONE,
        base_term: int = NONE,
    ) -> None:
        """`runs`: (term, count) from `base_index + 1` on."""
        self._terms: list[int] = []
        self._firsts: list[int] = []
        # Entries up to this one are committed and were removed; NONE if the log begins at 0.
        self.base_index = base_index
        self.base_term = base_term
        # Highest index held, or the base if the log is empty.
        self.last_index = base_index
        for term, count in runs:
            self.append(term, count)

    @property
    def last_term(self) -> int:
        """Term of the last entry, or of the base if the log is empty."""
        return self._terms[-1] if self._terms else self.base_term

    def append(self, term: int, count: int) -> None:
        """Add `count` entries of `term` at the end."""
        if term < self.last_term or count < 1:
            raise InvariantError(f"append of {count} at term {term} behind term {self.last_term}")
        if not self._terms or term > self._terms[-1]:
            self._terms.append(term)
            self._firsts.append(self.last_index + 1)
        self.last_index += count

    def truncate(self, first: int) -> None:
        """Remove entry `first` and all behind it.

        Raises:
            InvariantError: `first` is at or before the base.
        """
        if first > self.last_index:
            return
        if first <= self.base_index:
            raise InvariantError(f"cut from {first} of a log that begins behind {self.base_index}")
        while self._firsts and self._firsts[-1] >= first:
            self._firsts.pop()
            self._terms.pop()
        self.last_index = first - 1

    def move_base(self, index: int) -> None:
        """Make `index` the base; do nothing if the base is not before it.

        Raises:
            InvariantError: `index` is behind the end.
        """
        if index <= self.base_index:
            return
        self.base_term = self.term_at(index)
        at = bisect_right(self._firsts, index)
        # Keep the rest of the run that continues behind the new base.
        if index + 1 < self._run_end(at):
            at -= 1
            self._firsts[at] = index + 1
        del self._firsts[:at]
        del self._terms[:at]
        self.base_index = index

    def term_at(self, index: int) -> int:
        """Return the term of the entry at `index`, which may be the base.

        Raises:
            InvariantError: `index` is before the base or behind the end.
        """
        if index == self.base_index:
            return self.base_term
        self._require(index, index)
        return self._terms[bisect_right(self._firsts, index) - 1]

    def holds(self, index: int, term: int) -> bool:
        """Return whether the log has an entry at `index` with this term; the base counts."""
        return self.base_index <= index <= self.last_index and self.term_at(index) == term

    def first_of_term_at(self, index: int) -> int:
        """Return the first index of the run that contains `index`; the base is its own run."""
        at = bisect_right(self._firsts, index)
        return self._firsts[at - 1] if at else self.base_index

    def last_at_or_below_term(self, term: int) -> int:
        """Return the last index whose term is at most `term`; the base if there is none."""
        at = bisect_right(self._terms, term)
        return self.last_index if at == len(self._terms) else self._firsts[at] - 1

    def first_divergence(self, first: int, runs: Iterable[tuple[int, int]]) -> int:
        """Return the first index from `first` on that is missing here or has another term.

        `runs` are the terms to compare with. If the log has all of them, return the index behind
        them. Entries before the base are committed, so they are equal in every leader's log.
        """
        index = first
        for term, count in runs:
            end = index + count
            index = max(index, min(self.base_index, end))
            while index < end:
                if index > self.last_index or self.term_at(index) != term:
                    return index
                index = min(end, self._run_end(bisect_right(self._firsts, index)))
        return index

    def runs(self, first: int, last: int) -> tuple[tuple[int, int], ...]:
        """Return (term, count) for the indexes first..last.

        Raises:
            InvariantError: the log does not hold all of them.
        """
        self._require(first, last)
        out: list[tuple[int, int]] = []
        index = first
        while index <= last:
            at = bisect_right(self._firsts, index)
            end = min(last + 1, self._run_end(at))
            out.append((self._terms[at - 1], end - index))
            index = end
        return tuple(out)

    def last_terms(self, count: int) -> dict[int, int]:
        """Return the first index of each of the last `count` terms, oldest first."""
        return dict(zip(self._terms[-count:], self._firsts[-count:], strict=True))

    def last_within_runs(self, first: int, count: int) -> int:
        """Return the last index of `count` runs, counted from the one that contains `first`."""
        return self._run_end(bisect_right(self._firsts, first) - 1 + count) - 1

    def _run_end(self, at: int) -> int:
        """Return the first index of run number `at`, or the log's end + 1 behind the last run."""
        return self._firsts[at] if at < len(self._firsts) else self.last_index + 1

    def _require(self, first: int, last: int) -> None:
        if first <= self.base_index or last > self.last_index:
            raise InvariantError(
                f"indexes {first}..{last} are not in {self.base_index + 1}..{self.last_index}"
            )

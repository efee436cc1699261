"""The records whose senders an earlier leader may not have answered."""

from collections import deque
from collections.abc import Iterator

from ledgermq.dledger.server import LogServer
from ledgermq.dledger.store import entry
from ledgermq.remoting.message.record import peek_record
from ledgermq.remoting.names import INTERNAL_TOPIC

# A leader reports a commit to the followers a moment before it answers the senders. Commits that it
# reported within `_ANSWERING_MS` before its death count as unanswered, at most `_COMMITS` of them.
_COMMITS = 100
_ANSWERING_MS = 100
_MAX_BYTES = 16 << 20
_INTERNAL = INTERNAL_TOPIC.encode()


class UnansweredRecords:
    """Finds the unanswered entries when this node is elected."""

    def __init__(self, log: LogServer) -> None:
        """Watch the commits of one member's log."""
        self._log = log
        # (time, commit index) of the last commits.
        self._commits: deque[tuple[int, int]] = deque([(0, log.core.commit)], _COMMITS + 1)
        self._first = 0
        # This node itself has answered the senders of the entries up to this index.
        self._answered = -1

    def committed(self, index: int) -> None:
        """Entries up to `index` are committed."""
        self._commits.append((self._log.host.mono_ms(), index))

    def stepped_down(self, committed: int) -> None:
        """This node no longer leads; it answers the senders of the entries up to `committed`."""
        self._answered = committed

    def elected(self) -> None:
        """This node leads; nothing is committed in its term yet."""
        if self._log.is_successor:
            # The earlier leader still runs, and answers its senders itself.
            self._first = self._log.core.term_first_index
            return
        since_ms = self._log.leader_heard_ms - _ANSWERING_MS
        answered = [index for ms, index in self._commits if ms < since_ms]
        self._first = (answered[-1] if answered else self._commits[0][1]) + 1

    def read(self) -> Iterator[bytes]:
        """Yield the messages' records up to the begin of this leader's term, if in memory."""
        end = self._log.core.term_first_index
        first = max(self._first, self._answered + 1, self._log.cached_from)
        while first < end:
            found = self._log.cached_entries(first, end - 1, _MAX_BYTES)
            if found is None:
                return
            data, last = found
            for at, header in entry.walk(data):
                record = data[at + entry.HEADER_BYTES : at + header.size]
                if peek_record(record).topic != _INTERNAL:
                    yield record
            first = last + 1

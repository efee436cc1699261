# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True
"""Steady replication: pushes and acknowledgements that need no decision of the Raft core.

`dledger/steady.py` describes the classes. A frame that differs in any way from the expected one is
left to `rpc/codec.py` and the core.
"""

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.string cimport memcmp, memcpy

from ._bytes cimport int64_t, load16, load32, load64, store16, store32, store64, uint8_t, uint32_t
from ._checksum cimport crc32

cdef enum:
    MAX_FOLLOWERS = 16
    VERSION = 3
    PUSH = 14
    PUSH_REPLY = 15
    # Length and checksum; then version, kind and the length of the head.
    PREFIX_BYTES = 8
    FIXED_BYTES = 4
    # Numbers at the end of a head, with the bytes around them.
    MAX_NUMBERS_BYTES = 64
    MAX_PUSHES = 1024
    # Holding more than this saves no further CPU time.
    MAX_HELD_BYTES = 256 << 10


def start_leading(state, list links not None, /):
    return SteadyLeader(state, links) if len(links) <= MAX_FOLLOWERS else None


def start_following(state, push_start, ack_start, /):
    return SteadyFollower(state, push_start, ack_start)


cdef uint8_t *_put(uint8_t *q, int64_t value) noexcept:
    """Write a number as msgpack does."""
    if value < 0x80:  # also NONE, which is -1
        q[0] = <uint8_t>value
        return q + 1
    if value < 0x100:
        q[0], q[1] = 0xCC, <uint8_t>value
        return q + 2
    if value < 0x10000:
        q[0] = 0xCD
        return store16(q + 1, <unsigned short>value)
    if value <= 0xFFFFFFFF:
        q[0] = 0xCE
        return store32(q + 1, <uint32_t>value)
    q[0] = 0xCF
    return store64(q + 1, value)


cdef const uint8_t *_get(const uint8_t *p, const uint8_t *end, int64_t *value) noexcept:
    """Read a non-negative number or NONE; return the next byte, or `end + 1` on failure."""
    value[0] = -1
    if p >= end:
        return end + 1
    if p[0] < 0x80 or p[0] == 0xFF:
        value[0] = <signed char>p[0]
        return p + 1
    if p[0] == 0xCC and end - p > 1:
        value[0] = p[1]
        return p + 2
    if p[0] == 0xCD and end - p > 2:
        value[0] = load16(p + 1)
        return p + 3
    if p[0] == 0xCE and end - p > 4:
        value[0] = load32(p + 1)
        return p + 5
    if p[0] == 0xCF and end - p > 8 and p[1] < 0x80:
        value[0] = <int64_t>load64(p + 1)
        return p + 9
    return end + 1


cdef bytes _frame(int kind, bytes start, const uint8_t *numbers, Py_ssize_t count, list parts):
    """Return a frame whose head is `start` and `count` further bytes; `parts` are its payload."""
    cdef Py_ssize_t start_bytes = PyBytes_GET_SIZE(start)
    cdef Py_ssize_t size = PREFIX_BYTES + FIXED_BYTES + start_bytes + count
    cdef bytes part
    for part in parts:
        size += PyBytes_GET_SIZE(part)
    cdef bytes made = PyBytes_FromStringAndSize(NULL, size)
    cdef uint8_t *begin = <uint8_t *>PyBytes_AS_STRING(made)
    cdef uint8_t *q = begin + PREFIX_BYTES
    q[0], q[1] = VERSION, <uint8_t>kind
    q = store16(q + 2, <unsigned short>(start_bytes + count))
    memcpy(q, PyBytes_AS_STRING(start), start_bytes)
    memcpy(q + start_bytes, numbers, count)
    q += start_bytes + count
    for part in parts:
        memcpy(q, PyBytes_AS_STRING(part), PyBytes_GET_SIZE(part))
        q += PyBytes_GET_SIZE(part)
    store32(begin, <uint32_t>(size - 4))
    store32(begin + 4, crc32(0, begin + PREFIX_BYTES, size - PREFIX_BYTES))
    return made


cdef const uint8_t *_head_of(int kind, bytes frame, bytes start, const uint8_t **end) noexcept:
    """Return where the head of a received frame continues after `start`, and where it ends.

    NULL: it is another frame, or a damaged one. A received frame lacks its length.
    """
    cdef const uint8_t *p = <const uint8_t *>PyBytes_AS_STRING(frame)
    cdef Py_ssize_t size = PyBytes_GET_SIZE(frame), start_bytes = PyBytes_GET_SIZE(start), head_bytes
    if size < 8 or p[4] != VERSION or p[5] != kind:
        return NULL
    head_bytes = load16(p + 6)
    if head_bytes > size - 8 or head_bytes < start_bytes:
        return NULL
    if memcmp(p + 8, PyBytes_AS_STRING(start), start_bytes):
        return NULL
    if crc32(0, p + 4, size - 4) != load32(p):
        return NULL
    end[0] = p + 8 + head_bytes
    return p + 8 + start_bytes


cdef struct Follower:
    int64_t match
    int64_t heard_ms
    # Counted from the start of steady replication; negative while earlier pushes are in flight.
    int64_t acked_bytes
    # The first push that it has not acknowledged.
    Py_ssize_t push
    # The last push that it was sent.
    Py_ssize_t sent
    bint is_pushed
    bint is_spare
    bint counts


# Last index of a push, and the bytes of all pushes up to it.
cdef struct Push:
    int64_t last_index
    int64_t end_bytes


cdef class SteadyLeader:
    cdef readonly int64_t last_index, durable, commit
    cdef readonly list held
    cdef int64_t _term, _max_push, _max_in_flight
    cdef int _quorum, _count
    cdef Py_ssize_t _pushes
    cdef Follower _followers[MAX_FOLLOWERS]
    cdef Push _pushed[MAX_PUSHES]
    cdef dict _numbers
    cdef list _push_starts, _ack_starts, _writers

    def __init__(self, state, list followers not None):
        cdef Follower *f
        if len(followers) > MAX_FOLLOWERS:
            raise ValueError(f"{len(followers)} followers")
        self._term, self._quorum = state.term, state.quorum
        self.last_index, self.durable, self.commit = state.last_index, state.durable, state.commit
        self._max_push, self._max_in_flight = state.max_push_bytes, state.max_in_flight_bytes
        self._numbers, self._push_starts, self._ack_starts, self._writers = {}, [], [], []
        self._pushed[0].last_index, self._pushed[0].end_bytes = self.last_index, 0
        self._pushes, self.held = 1, []
        for progress, push_start, ack_start, writer in followers:
            f = &self._followers[self._count]
            f.match, f.acked_bytes, f.heard_ms = progress.match, -progress.in_flight_bytes, 0
            f.push, f.counts, f.is_pushed = 0, progress.counts, writer is not None
            f.sent, f.is_spare = 0, False
            self._numbers[progress.peer] = self._count
            self._push_starts.append(push_start)
            self._ack_starts.append(ack_start)
            self._writers.append(writer)
            self._count += 1

    def push(self, bytes data not None, int64_t count, bint is_durable, bint may_hold):
        cdef int64_t size = PyBytes_GET_SIZE(data), total = self._pushed[self._pushes - 1].end_bytes
        cdef int64_t held_bytes = total - self._pushed[self._pushes - 1 - len(self.held)].end_bytes
        cdef int n
        if self._pushes == MAX_PUSHES or size > self._max_push:
            return False
        for n in range(self._count):
            if (
                self._followers[n].is_pushed
                and total - self._followers[n].acked_bytes + size > self._max_in_flight
            ):
                return False
        if held_bytes + size > self._max_push:
            self._send(True)
        self.held.append(data)
        self.last_index += count
        self._pushed[self._pushes].last_index = self.last_index
        self._pushed[self._pushes].end_bytes = total + size
        self._pushes += 1
        self._send(not may_hold or held_bytes + size > MAX_HELD_BYTES)
        if is_durable:
            self.sync(self.last_index)
        return True

    def release(self):
        self._send(True)

    cdef int _send(self, bint to_spare) except -1:
        """Send each follower the entries that it lacks, in one frame."""
        cdef Py_ssize_t last = self._pushes - 1
        cdef uint8_t numbers[MAX_NUMBERS_BYTES]
        cdef uint8_t *q
        cdef int64_t prev_index
        cdef bint is_complete = True
        cdef Follower *f
        cdef int n
        for n in range(self._count):
            f = &self._followers[n]
            if not f.is_pushed or f.sent == last:
                continue
            if f.is_spare and not to_spare:
                is_complete = False
                continue
            prev_index = self._pushed[f.sent].last_index
            q = _put(_put(numbers, prev_index), self._term)
            q[0], q[1] = 0x91, 0x92  # a list of one (term, count) pair
            q = _put(_put(_put(q + 2, self._term), self.last_index - prev_index), self.commit)
            parts, f.sent = self.held[len(self.held) - (last - f.sent):], last
            self._writers[n](_frame(PUSH, self._push_starts[n], numbers, q - numbers, parts))
        if is_complete:
            self.held.clear()
        return 0

    def acknowledge(self, str peer not None, bytes frame not None, int64_t now_ms):
        cdef object number = self._numbers.get(peer)
        cdef const uint8_t *end
        cdef const uint8_t *p
        cdef int64_t match
        cdef Follower *f
        if number is None:
            return False
        f = &self._followers[<int>number]
        if not f.is_pushed:
            return False
        p = _head_of(PUSH_REPLY, frame, <bytes>self._ack_starts[<int>number], &end)
        if p == NULL:
            return False
        p = _get(p, end, &match)
        # No conflict; the standing of a MEMBER.
        if end - p != 4 or memcmp(p, b"\xff\xff\xff\x00", 4):
            return False
        if not 0 <= match <= self._pushed[f.sent].last_index:
            return False
        f.heard_ms = now_ms
        if match > f.match:
            f.match = match
            while f.push < self._pushes and self._pushed[f.push].last_index <= match:
                f.acked_bytes = self._pushed[f.push].end_bytes
                f.push += 1
            self._evaluate_commit(f)
        return True

    def sync(self, int64_t index):
        if index > self.durable:
            self.durable = min(index, self.last_index)
            self._evaluate_commit(NULL)

    cdef int _evaluate_commit(self, Follower *acker) except -1:
        """Commit what a quorum has on disk, and mark the followers that lack it as spare.

        A spare follower is not needed for the quorum. `acker` also becomes spare if its ack came
        just before this member's own fsync: otherwise two followers would stay in use wherever the
        leader's fsync, which starts after the pushes, ends last.
        """
        cdef bint was_needed = acker != NULL and not acker.is_spare
        cdef int64_t before = self.commit, index
        cdef int n
        for n in range(-1, self._count):
            index = self.durable if n < 0 else self._followers[n].match
            if index > self.commit and self._holders(index) >= self._quorum:
                self.commit = index
        if self.commit > before:
            for n in range(self._count):
                self._followers[n].is_spare = self._followers[n].match < self.commit
            if was_needed and before <= self.durable < self.commit:
                acker.is_spare = True
            self._send(False)
        return 0

    cdef int _holders(self, int64_t index) noexcept:
        """Return how many members have the log on disk up to `index`."""
        cdef int n, found = self.durable >= index
        for n in range(self._count):
            found += self._followers[n].counts and self._followers[n].match >= index
        return found

    def followers(self):
        cdef int64_t total = self._pushed[self._pushes - 1].end_bytes
        return [
            (
                peer, self._followers[n].match, self._followers[n].heard_ms,
                total - self._followers[n].acked_bytes,
            )
            for peer, n in self._numbers.items()
            if self._followers[n].is_pushed
        ]


cdef class SteadyFollower:
    cdef readonly int64_t last_index, durable, commit, leader_commit, heard_ms
    cdef int64_t _term, _sent_commit
    cdef bytes _push_start, _ack_start

    def __init__(self, state, bytes push_start not None, bytes ack_start not None):
        self._term, self.last_index, self.durable = state.term, state.last_index, state.durable
        self.commit, self.leader_commit = state.commit, state.leader_commit
        self._push_start, self._ack_start = push_start, ack_start

    def read(self, bytes frame not None):
        cdef const uint8_t *end
        cdef const uint8_t *p = _head_of(PUSH, frame, self._push_start, &end)
        cdef int64_t prev_index, prev_term, term, count
        if p == NULL:
            return None
        p = _get(_get(p, end, &prev_index), end, &prev_term)
        if end - p < 2 or p[0] != 0x91 or p[1] != 0x92:
            return None
        p = _get(_get(p + 2, end, &term), end, &count)
        if _get(p, end, &self._sent_commit) != end:
            return None
        if prev_index != self.last_index or prev_term != self._term or term != self._term or count < 1:
            return None
        return frame[end - <const uint8_t *>PyBytes_AS_STRING(frame):], count

    def append(self, int64_t count, bint is_durable, int64_t now_ms):
        self.last_index += count
        self.heard_ms = now_ms
        self.leader_commit = max(self.leader_commit, self._sent_commit)
        self.commit = max(self.commit, min(self.leader_commit, self.last_index))
        if is_durable:
            self.durable = self.last_index

    def sync(self, int64_t index):
        self.durable = max(self.durable, min(index, self.last_index))

    def acknowledgement(self):
        cdef uint8_t numbers[MAX_NUMBERS_BYTES]
        cdef uint8_t *q = _put(numbers, self.durable)
        memcpy(q, b"\xff\xff\xff\x00", 4)
        return _frame(PUSH_REPLY, self._ack_start, numbers, q + 4 - numbers, [])

# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True
"""Turns the frames of plain sends into records of the log, and their places into answers.

`broker/requests/send_batcher.py` opens a run in each turn of the event loop, and hands it to the log.
"""

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.dict cimport PyDict_Contains, PyDict_GetItem, PyDict_SetItem
from cpython.mem cimport PyMem_Free, PyMem_Realloc
from cpython.ref cimport PyObject
from cpython.unicode cimport PyUnicode_DecodeASCII
from libc.string cimport memchr, memcmp, memcpy

from ledgermq.broker.interfaces import AppendResult

from ._bytes cimport int32_t, int64_t, load16, load32, store16, store32, store64, uint8_t, uint32_t
from ._checksum cimport crc32
from ._entry cimport ENTRY_HEADER_BYTES, INDEX_UNIT_BYTES, store_entry_header, store_index_unit
from ._record cimport Value
from ._send_header cimport MAX_PROPERTIES_BYTES, Send, find_unique, read_send

cdef enum:
    MAX_HEADER_BYTES = 64 << 10
    # A record without hosts, topic, body and properties.
    RECORD_BYTES = 75
    BORN_HOST_V6 = 0x10
    STORE_HOST_V6 = 0x20
    MAX_TOPIC_V1_BYTES = 0x7F
    # A message of a batch without body and properties: to the body, and after it.
    BATCHED_HEAD_BYTES = 20
    BATCHED_TAIL_BYTES = 2
    # Most bytes that the records of a batch need in addition to the largest body, as in
    # `check_batch`.
    BATCH_EXTRA_BYTES = 64 << 10
    # An answer without its texts, the unique key and the message ids.
    NUMBERS_BYTES = 8 + 3 * 20
    # A buffer that has grown beyond this is not kept for the next run.
    KEPT_BYTES = 1 << 20

cdef uint32_t RECORD_MAGIC = 0xDAA320A7


cdef struct Buffer:
    uint8_t *data
    Py_ssize_t size
    Py_ssize_t room


cdef int _make_room(Buffer *b, Py_ssize_t size) except -1:
    """Let the next `size` bytes fit."""
    if b.room - b.size < size:
        room = max(2 * b.room, b.size + size)
        data = <uint8_t *>PyMem_Realloc(b.data, room)
        if data == NULL:
            raise MemoryError
        b.data, b.room = data, room
    return 0


cdef uint8_t *_extend(Buffer *b, Py_ssize_t size) except NULL:
    """Add `size` bytes; return where they begin."""
    _make_room(b, size)
    b.size += size
    return b.data + b.size - size


cdef void _clear(Buffer *b) noexcept:
    b.size = 0
    if b.room > KEPT_BYTES:
        PyMem_Free(b.data)
        b.data, b.room = NULL, 0


# A message of a request, which points into its frame or into its decoded header.
cdef struct Message:
    const uint8_t *body
    const uint8_t *properties
    uint32_t body_bytes
    uint32_t properties_bytes
    # With those that the broker adds.
    uint32_t stored_bytes
    int32_t flag
    int64_t size


# Where a message is, and which request sent it. The first message of a request has the number of
# its messages in `count`, the others 0.
cdef struct Place:
    int64_t queue_offset
    int64_t offset
    int32_t queue_id
    int32_t opaque
    int64_t count


cdef class SendTopic:
    """A topic that takes plain sends.

    Attributes:
        queues: its name and the queue's id, for each queue to write to.
        count: messages in the open run.
        size: bytes of their records.
    """

    cdef readonly str name
    cdef bytes _encoded
    cdef readonly list queues
    cdef readonly int64_t count, size

    def __init__(self, str name not None, int queues):
        self.name, self._encoded = name, name.encode()
        self.queues = [(name, n) for n in range(queues)]


cdef class Places:
    """A sequence of `AppendResult`. It does not refer to its run, which can be freed at once."""

    cdef bytes _places
    cdef Py_ssize_t _first, _count

    def __len__(self):
        return self._count

    def __getitem__(self, Py_ssize_t n):
        if not 0 <= n < self._count:
            raise IndexError(n)
        cdef const Place *place = <const Place *>PyBytes_AS_STRING(self._places) + self._first + n
        return AppendResult(place.queue_offset, place.offset)


cdef class SentRun:
    """The messages of a run that is closed.

    Attributes:
        data: their entries, or just their records if the log has no entries.
        units: the index units of the entries.
        count: their number.
        senders: the number of requests.
        size: bytes of their records.
        chain: chain value of the last entry.
        topics: their topics.
        parts: what each connection has sent: (`Sent`, number of its first message, their count).
    """

    cdef readonly bytes data, units
    cdef readonly Py_ssize_t count, senders
    cdef readonly int64_t size
    cdef readonly uint32_t chain
    cdef readonly list topics, parts
    cdef list _queues, _keys
    cdef bytes _places
    cdef SendEncoder _encoder

    cdef inline const Place *_place(self, Py_ssize_t n):
        return <const Place *>PyBytes_AS_STRING(self._places) + n

    def places(self, Py_ssize_t first, Py_ssize_t count):
        """Return the places of `count` messages from number `first` on."""
        cdef Places made = Places.__new__(Places)
        if not 0 <= first <= first + count <= self.count:
            raise IndexError(first)
        made._places, made._first, made._count = self._places, first, count
        return made

    def opaques(self, Py_ssize_t first, Py_ssize_t count):
        """Return the numbers of the requests with `count` messages from number `first` on."""
        if not 0 <= first <= first + count <= self.count:
            raise IndexError(first)
        return [self._place(n).opaque for n in range(first, first + count) if self._place(n).count]

    def next_offsets(self):
        """Return the next offset of each queue."""
        return {q: self._place(n).queue_offset + 1 for n, q in enumerate(self._queues)}

    def answers(self, Py_ssize_t first, Py_ssize_t count):
        """Return the answers to the requests with `count` messages from number `first` on."""
        cdef Buffer *out = &self._encoder._answers
        cdef Py_ssize_t n
        if not 0 <= first <= first + count <= self.count:
            raise IndexError(first)
        _clear(out)
        for n in range(first, first + count):
            if self._place(n).count:
                self._encoder._answer(self._place(n), self._keys[n])
        return PyBytes_FromStringAndSize(<char *>out.data, out.size)


cdef class SendEncoder:
    """Fills the open run.

    Attributes:
        topics: those that the open run has used, by encoded name.
    """

    cdef readonly dict topics
    cdef object _find_topic, _first_offset, _sent, _admits
    cdef dict _next_offsets, _young, _old
    cdef bytes _store_host, _cluster_property
    cdef tuple _texts, _special
    cdef int32_t _plain_flags
    cdef Send _send
    cdef SendTopic _topic
    cdef int64_t _term, _index, _pos, _room, _store_ms, _size, _max_body, _max_count, _max_size
    cdef int64_t _begin_ms
    cdef uint32_t _chain
    cdef Py_ssize_t _senders, _head_bytes
    # Of the open run: for each message its queue, and the unique key that its answer repeats.
    cdef list _parts, _queues, _keys
    # The messages of the request that is being read, and their unique keys.
    cdef Buffer _messages
    cdef list _uniques
    cdef Buffer _data, _units, _places, _answers

    def __init__(
        self, *, find_topic, first_offset, sent, admits, dict next_offsets not None,
        bytes store_host not None, bytes cluster_property not None, tuple texts not None,
        tuple special not None, int plain_flags, bint has_entries,
    ):
        self._head_bytes = ENTRY_HEADER_BYTES if has_entries else 0
        self._find_topic, self._first_offset, self._sent = find_topic, first_offset, sent
        self._admits, self._next_offsets = admits, next_offsets
        self._store_host, self._cluster_property = store_host, cluster_property
        self._texts, self._special, self._plain_flags = texts, special, plain_flags
        self.topics, self._young, self._old = {}, {}, {}
        self._parts, self._queues, self._keys, self._uniques = [], [], [], []

    def __dealloc__(self):
        PyMem_Free(self._messages.data)
        PyMem_Free(self._data.data)
        PyMem_Free(self._units.data)
        PyMem_Free(self._places.data)
        PyMem_Free(self._answers.data)

    def open(
        self, int64_t term, tail, int64_t store_ms, window, *, int64_t max_body, int64_t max_count,
        int64_t max_size,
    ):
        """Begin a run; `window` has the younger and the older recent sends, and the time."""
        self._term, self._store_ms = term, store_ms
        self._index, self._pos, self._chain, self._room = tail
        self._young, self._old, self._begin_ms = window
        self._max_body, self._max_count, self._max_size = max_body, max_count, max_size
        self._size = self._senders = 0
        self._topic = None

    def take(self, connection, str remote not None, bytes born_host not None, list frames not None, Py_ssize_t at):
        cdef Py_ssize_t first = len(self._keys), known
        cdef object sent = None
        cdef list keys = None, clients = None
        try:
            while at < len(frames) and self._take(<bytes?>frames[at], remote, born_host):
                if sent is None:
                    keys, clients = [], []
                    sent = self._sent(connection, keys, clients)
                    sent.begin_ms = self._begin_ms
                for key in self._uniques:
                    keys.append(key)
                    clients.append(born_host)
                    if key is not None:
                        known = len(self._young)
                        PyDict_SetItem(self._young, key, sent)
                        if len(self._young) == known:  # several messages of a batch have the key
                            PyDict_SetItem(self._young, key, None)
                at += 1
        finally:
            if sent is not None:
                self._parts.append((sent, first, len(self._keys) - first))
        return at

    cdef bint _take(self, bytes frame, str remote, bytes born_host) except -1:
        """Place the messages of the request in a frame, and put their unique keys in `_uniques`.

        Return False if it is left to others; nothing has changed then.
        """
        cdef const uint8_t *p = <const uint8_t *>PyBytes_AS_STRING(frame)
        cdef Py_ssize_t size = PyBytes_GET_SIZE(frame), count, n
        cdef Send *send = &self._send
        cdef const uint8_t *body
        cdef const Message *messages
        cdef int64_t queue_offset, records = 0
        cdef PyObject *known
        cdef SendTopic topic
        cdef uint32_t header_bytes
        if size < 4:
            return False
        # The first byte is 0 for JSON; any other value makes the header seem far too long.
        header_bytes = load32(p)
        if header_bytes > MAX_HEADER_BYTES or header_bytes > size - 4:
            return False
        body = p + 4 + header_bytes
        size -= 4 + header_bytes
        if not read_send(p + 4, body, send) or send.sys_flag & ~self._plain_flags:
            return False
        if size > self._max_body or self._is_special(send.properties, send.properties_bytes):
            return False
        topic = self._topic_of(send)
        if topic is None or not 0 <= send.queue_id < len(topic.queues):
            return False
        if not self._read_messages(body, size, born_host):
            return False
        count = len(self._uniques)
        messages = <const Message *>self._messages.data
        for n in range(count):
            records += messages[n].size
        if (
            records + count * self._head_bytes > self._room
            or self._senders >= self._max_count
            or self._size + records > self._max_size
            or (send.is_batch and records > self._max_body + BATCH_EXTRA_BYTES)
        ):
            return False
        if self._admits is not None and not self._admits(remote, frame):
            return False
        queue = topic.queues[send.queue_id]
        known = PyDict_GetItem(self._next_offsets, queue)
        queue_offset = <object>known if known != NULL else self._first_offset(queue)
        _make_room(&self._data, records + count * self._head_bytes)
        _make_room(&self._units, count * INDEX_UNIT_BYTES)
        _make_room(&self._places, count * sizeof(Place))
        for n in range(count):
            self._write(&messages[n], queue_offset + n, born_host, 0 if n else count)
            self._queues.append(queue)
            self._keys.append(None)
        if send.unique.size:
            key = _text(&send.unique) if send.is_batch else self._uniques[0]
            self._keys[len(self._keys) - count] = key
        PyDict_SetItem(self._next_offsets, queue, queue_offset + count)
        self._senders += 1
        topic.count += count
        topic.size += records
        return True

    cdef bint _read_messages(self, const uint8_t *p, Py_ssize_t size, bytes born_host) except -1:
        """Read the messages of a request; return False if there is none or an unusual one."""
        cdef Send *send = &self._send
        cdef const uint8_t *end = p + size
        cdef const uint8_t *body
        cdef int64_t body_bytes, properties_bytes
        cdef int32_t flag
        cdef Value unique
        self._messages.size = 0
        self._uniques.clear()
        if not send.is_batch:
            return self._add_message(
                p, size, send.properties, send.properties_bytes, &send.unique, send.flag, born_host
            )
        while p < end:
            if end - p < BATCHED_HEAD_BYTES + BATCHED_TAIL_BYTES:
                return False
            flag, body_bytes = <int32_t>load32(p + 12), <int32_t>load32(p + 16)
            body = p + BATCHED_HEAD_BYTES
            if not 0 <= body_bytes <= end - body - BATCHED_TAIL_BYTES:
                return False
            properties_bytes = load16(body + body_bytes)
            p = body + body_bytes + BATCHED_TAIL_BYTES
            if properties_bytes > end - p or self._is_special(p, properties_bytes):
                return False
            if not find_unique(p, <uint32_t>properties_bytes, &unique) or not self._add_message(
                body, body_bytes, p, properties_bytes, &unique, flag, born_host
            ):
                return False
            p += properties_bytes
        return len(self._uniques) > 0

    cdef bint _add_message(
        self, const uint8_t *body, Py_ssize_t body_bytes, const uint8_t *properties,
        Py_ssize_t properties_bytes, const Value *unique, int32_t flag, bytes born_host,
    ) except -1:
        """Add a message of the request; return False if it is unusual."""
        cdef Py_ssize_t stored_bytes = properties_bytes + PyBytes_GET_SIZE(self._cluster_property)
        cdef Message *message
        cdef object key = None
        if properties_bytes and properties[properties_bytes - 1] != 2:
            stored_bytes += 1
        if stored_bytes > MAX_PROPERTIES_BYTES:
            return False
        if unique.size:
            key = _text(unique)
            if PyDict_Contains(self._young, key) or PyDict_Contains(self._old, key):
                return False
        message = <Message *>_extend(&self._messages, sizeof(Message))
        message.body, message.body_bytes = body, <uint32_t>body_bytes
        message.properties, message.properties_bytes = properties, <uint32_t>properties_bytes
        message.stored_bytes, message.flag = <uint32_t>stored_bytes, flag
        message.size = RECORD_BYTES + PyBytes_GET_SIZE(born_host) + PyBytes_GET_SIZE(self._store_host)
        message.size += body_bytes + self._send.topic_bytes + stored_bytes
        self._uniques.append(key)
        return True

    cdef bint _is_special(self, const uint8_t *properties, Py_ssize_t properties_bytes):
        """Whether the properties contain one of the texts of special messages."""
        cdef const uint8_t *p
        cdef const uint8_t *end = properties + properties_bytes
        cdef bytes text
        cdef Py_ssize_t size
        for text in self._special:
            size = PyBytes_GET_SIZE(text)
            p = properties
            while end - p >= size:
                p = <const uint8_t *>memchr(p, PyBytes_AS_STRING(text)[0], end - p - size + 1)
                if p == NULL:
                    break
                if memcmp(p, PyBytes_AS_STRING(text), size) == 0:
                    return True
                p += 1
        return False

    cdef SendTopic _topic_of(self, Send *send):
        """Return the topic of a send; None: it is left to others."""
        cdef SendTopic topic = self._topic
        if (
            topic is None
            or PyBytes_GET_SIZE(topic._encoded) != send.topic_bytes
            or memcmp(PyBytes_AS_STRING(topic._encoded), send.topic, send.topic_bytes)
        ):
            name = send.topic[:send.topic_bytes]
            if name not in self.topics:
                topic = self._find_topic(name.decode())
                if topic is None or send.topic_bytes > MAX_TOPIC_V1_BYTES:
                    return None
                topic.count = topic.size = 0
                self.topics[name] = topic
            topic = self._topic = self.topics[name]
        return topic

    cdef int _write(
        self, const Message *message, int64_t queue_offset, bytes born_host, Py_ssize_t count
    ) except -1:
        """Add the record of a message, and its place; `count`: see `Place`."""
        cdef const Send *send = &self._send
        cdef Py_ssize_t cluster = PyBytes_GET_SIZE(self._cluster_property)
        cdef Py_ssize_t born_bytes = PyBytes_GET_SIZE(born_host)
        cdef Py_ssize_t store_bytes = PyBytes_GET_SIZE(self._store_host)
        cdef int32_t flags = send.sys_flag
        cdef Place *place = <Place *>_extend(&self._places, sizeof(Place))
        cdef uint8_t *start = _extend(&self._data, self._head_bytes + message.size)
        cdef uint8_t *q = start + self._head_bytes
        if born_bytes > 8:
            flags |= BORN_HOST_V6
        if store_bytes > 8:
            flags |= STORE_HOST_V6
        place.queue_offset, place.offset = queue_offset, self._pos + self._head_bytes
        place.queue_id, place.opaque, place.count = send.queue_id, send.opaque, count

        q = store32(store32(q, <uint32_t>message.size), RECORD_MAGIC)
        q = store32(q, crc32(0, message.body, message.body_bytes) & 0x7FFFFFFF)
        q = store32(store32(q, <uint32_t>send.queue_id), <uint32_t>message.flag)
        q = store64(store64(q, queue_offset), place.offset)
        q = store64(store32(q, <uint32_t>flags), send.born_ms)
        memcpy(q, PyBytes_AS_STRING(born_host), born_bytes)
        q = store64(q + born_bytes, self._store_ms)
        memcpy(q, PyBytes_AS_STRING(self._store_host), store_bytes)
        q += store_bytes
        q = store64(store32(q, 0 if send.is_batch else <uint32_t>send.reconsume_times), 0)
        q = store32(q, message.body_bytes)
        memcpy(q, message.body, message.body_bytes)
        q += message.body_bytes
        q[0] = <uint8_t>send.topic_bytes
        memcpy(q + 1, send.topic, send.topic_bytes)
        q = store16(q + 1 + send.topic_bytes, <unsigned short>message.stored_bytes)
        memcpy(q, message.properties, message.properties_bytes)
        q += message.properties_bytes
        if message.stored_bytes > message.properties_bytes + cluster:
            q[0] = 2
            q += 1
        memcpy(q, PyBytes_AS_STRING(self._cluster_property), cluster)

        if self._head_bytes:
            self._write_entry(start, message.size)
        self._pos += self._head_bytes + message.size
        self._room -= self._head_bytes + message.size
        self._size += message.size
        return 0

    cdef int _write_entry(self, uint8_t *start, Py_ssize_t size) except -1:
        """Write the header of the entry around a record of this size, and its index unit."""
        self._chain = store_entry_header(
            start, self._index, self._term, self._pos, start + ENTRY_HEADER_BYTES, size, self._chain
        )
        store_index_unit(_extend(&self._units, INDEX_UNIT_BYTES), start)
        self._index += 1
        return 0

    def close(self):
        cdef SentRun run = SentRun.__new__(SentRun)
        run._encoder = self
        run.data = PyBytes_FromStringAndSize(<char *>self._data.data, self._data.size)
        run.units = PyBytes_FromStringAndSize(<char *>self._units.data, self._units.size)
        run._places = PyBytes_FromStringAndSize(<char *>self._places.data, self._places.size)
        run.count, run.senders = len(self._keys), self._senders
        run.size, run.chain = self._size, self._chain
        run.parts, run._queues, run._keys = self._parts, self._queues, self._keys
        run.topics = [topic for topic in self.topics.values()]
        _clear(&self._data)
        _clear(&self._units)
        _clear(&self._places)
        self._parts, self._queues, self._keys, self.topics = [], [], [], {}
        self._topic = None
        return run

    cdef int _answer(self, const Place *place, str key) except -1:
        """Add the answer to a request; see `SendAnswers` for its texts."""
        cdef Buffer *out = &self._answers
        cdef bytes unique = key.encode() if key is not None else None
        cdef Py_ssize_t host = PyBytes_GET_SIZE(self._store_host), begin = out.size, n, m
        cdef Py_ssize_t room = NUMBERS_BYTES + place.count * (2 * (host + 8) + 1)
        cdef bytes text
        cdef uint8_t id[28]
        cdef uint8_t *start
        cdef uint8_t *q
        for text in self._texts:
            room += PyBytes_GET_SIZE(text)
        if unique is not None:
            room += PyBytes_GET_SIZE(unique)
        start = _extend(out, room)
        memcpy(id, PyBytes_AS_STRING(self._store_host), host)
        q = _put(start + 8, <bytes>self._texts[0])
        for m in range(place.count):
            if m:
                q[0] = c','
                q += 1
            store64(id + host, place[m].offset)
            for n in range(host + 8):
                q[0], q[1] = HEX[id[n] >> 4], HEX[id[n] & 15]
                q += 2
        q = _decimal(_put(q, <bytes>self._texts[1]), place.queue_id)
        q = _decimal(_put(q, <bytes>self._texts[2]), place.queue_offset)
        q = _put(q, <bytes>self._texts[3])
        if unique is not None:
            q = _put(_put(_put(q, <bytes>self._texts[4]), unique), <bytes>self._texts[5])
        q = _decimal(_put(q, <bytes>self._texts[6]), place.opaque)
        q = _put(q, <bytes>self._texts[7])
        out.size = begin + (q - start)
        store32(store32(start, <uint32_t>(q - start - 4)), <uint32_t>(q - start - 8))
        return 0


cdef const char *HEX = b"0123456789ABCDEF"


cdef inline str _text(const Value *text):
    return PyUnicode_DecodeASCII(<const char *>text.start, text.size, NULL)


cdef inline uint8_t *_put(uint8_t *q, bytes text):
    memcpy(q, PyBytes_AS_STRING(text), PyBytes_GET_SIZE(text))
    return q + PyBytes_GET_SIZE(text)


cdef inline uint8_t *_decimal(uint8_t *q, int64_t value) noexcept:
    cdef uint8_t digits[20]
    cdef int n = 0
    if value < 0:
        q[0] = c'-'
        q += 1
        value = -value
    while True:
        digits[n] = <uint8_t>(c'0' + value % 10)
        value //= 10
        n += 1
        if not value:
            break
    while n:
        n -= 1
        q[0] = digits[n]
        q += 1
    return q

# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True
"""Twins of `remoting/acl/fast_check.py`, and of `sign_usual` in `remoting/acl/credentials.py`."""

from functools import lru_cache

from cpython.bytearray cimport PyByteArray_AS_STRING, PyByteArray_GET_SIZE
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.string cimport memcmp, memcpy

from ._bytes cimport int64_t, load32, store32, uint8_t, uint32_t, uint64_t
from ._json cimport has_control, read_digits, read_name, read_string, read_text, skip_space, trim
from ._mac cimport SIGNATURE_BYTES, Mac
from ._record cimport Value

# Set by `twin_in`.
DECIDING_FIELDS = encode_json = None

cdef enum:
    MAX_HEADER_BYTES = 64 << 10
    MAX_GRANTS = 16384
    MAX_DECIDING_BYTES = 1024
    MAX_FIELDS = 40
    # Fields that a forwarding node adds to those of a client, at most.
    ADDED_FIELDS = 8
    MAX_MACS = 1024

cdef bytes FIELDS = b'"extFields":{'
cdef bytes UNSIGNED = b'"Signature":"' + SIGNATURE_BYTES * b"=" + b'"'


# `value` is decoded; `text` is the JSON of name and value, and `value_at` where the value starts.
cdef struct Field:
    Value name
    Value value
    Value text
    const uint8_t *value_at


cdef inline bint _is(const Value *text, const char *known, uint32_t size) noexcept:
    return text.size == size and memcmp(text.start, known, size) == 0


cdef inline int _compare(const Value *a, const Value *b) noexcept:
    cdef uint32_t n
    for n in range(min(a.size, b.size)):
        if a.start[n] != b.start[n]:
            return <int>a.start[n] - <int>b.start[n]
    return <int>a.size - <int>b.size


cdef inline uint8_t *_put(uint8_t *q, const Value *text) noexcept:
    memcpy(q, text.start, text.size)
    return q + text.size


cdef class Fields:
    """Reads the signed parts of frames."""

    # The frame that was read last. `_sorted` has its fields in the order of their names.
    cdef int64_t _code
    cdef int _count
    cdef Field _fields[MAX_FIELDS + ADDED_FIELDS]
    cdef Field *_sorted[MAX_FIELDS + ADDED_FIELDS]
    cdef Value _all_fields, _body
    # Has the decoded values, and from `_free` on room for the whole header.
    cdef bytearray _buffer
    cdef uint8_t *_free

    def __cinit__(self):
        self._buffer = bytearray()

    cdef bint _is_signed(self, Mac mac) except -1:
        cdef const Field *field = self._find(b"Signature", 9)
        cdef Value text = self._signed_text()
        return field != NULL and mac.verify(&text, &self._body, &field.value)

    cdef Value _signed_text(self) noexcept:
        """Join the values of the fields in the order in which they are signed."""
        cdef uint8_t *q = self._free
        cdef int n
        for n in range(self._count):
            if not _is(&self._sorted[n].name, b"Signature", 9):
                q = _put(q, &self._sorted[n].value)
        return Value(self._free, <uint32_t>(q - self._free))

    cdef const Field *_find(self, const char *name, uint32_t size) noexcept:
        cdef int n
        for n in range(self._count):
            if _is(&self._fields[n].name, name, size):
                return &self._fields[n]
        return NULL

    cdef bint _read(self, const uint8_t *p, Py_ssize_t size, int max_fields) except -1:
        """Read a frame without its length; return False for JSON that others may read otherwise."""
        cdef const uint8_t *end
        cdef Value name, text
        cdef int64_t number
        cdef bint has_code = False
        if size < 4 or load32(p) > size - 4:
            return False
        if PyByteArray_GET_SIZE(self._buffer) < 2 * <Py_ssize_t>load32(p):
            self._buffer = bytearray(2 * <Py_ssize_t>load32(p))
        self._free, self._count = <uint8_t *>PyByteArray_AS_STRING(self._buffer), 0
        self._body = Value(p + 4 + load32(p), <uint32_t>(size - 4 - load32(p)))
        p, end = p + 4, trim(p + 4, self._body.start)
        if p >= end or p[0] != c'{' or has_control(p, end - p):
            return False
        while True:
            p = read_name(p + 1, end, &name.start, &name.size)
            if p == NULL:
                return False
            if _is(&name, b"extFields", 9):
                if self._count:
                    return False
                p = self._read_fields(p, end, max_fields)
            elif _is(&name, b"code", 4):
                if has_code:
                    return False
                p, has_code = read_digits(p, end, &self._code), True
            elif p < end and p[0] == c'"':
                p = read_text(p, end, &text.start, &text.size)
            else:
                p = read_digits(p, end, &number)
            if p == NULL:
                return False
            p = skip_space(p, end)
            if p >= end or p[0] != c',':
                return p + 1 == end and p[0] == c'}' and has_code and self._count > 0

    cdef const uint8_t *_read_fields(self, const uint8_t *p, const uint8_t *end, int max_fields) noexcept:
        """Read the object `extFields`; return what follows it, or NULL."""
        cdef Field *field
        cdef uint8_t *last = self._free + (end - p)
        if p >= end or p[0] != c'{':
            return NULL
        self._all_fields.start = p + 1
        while self._count < max_fields:
            field = &self._fields[self._count]
            field.value_at = read_name(p + 1, end, &field.name.start, &field.name.size)
            if field.value_at == NULL or not self._sort_in(field):
                return NULL
            field.value.start = self._free
            p = read_string(field.value_at, end, &self._free, last)
            if p == NULL:
                return NULL
            field.value.size = <uint32_t>(self._free - field.value.start)
            field.text = Value(field.name.start - 1, <uint32_t>(p - field.name.start + 1))
            p = skip_space(p, end)
            if p >= end or p[0] != c',':
                self._all_fields.size = <uint32_t>(p - self._all_fields.start)
                return p + 1 if p < end and p[0] == c'}' else NULL
        return NULL

    cdef bint _sort_in(self, Field *field) noexcept:
        """Add a field to `_sorted`; return False if its name is there already."""
        cdef int at = self._count, order
        while at:
            order = _compare(&self._sorted[at - 1].name, &field.name)
            if order == 0:
                return False
            if order < 0:
                break
            self._sorted[at] = self._sorted[at - 1]
            at -= 1
        self._sorted[at] = field
        self._count += 1
        return True


@lru_cache(MAX_MACS)
def _signer(access_key, secret_key):
    """Return the HMAC of an account, and the first fields of its requests."""
    return Mac(secret_key), b'"AccessKey":%b,%b,' % (encode_json(access_key), UNSIGNED)


def sign_usual(access_key, secret_key, bytes data not None):
    cdef const uint8_t *p = data
    if not 8 <= len(data) <= MAX_HEADER_BYTES or load32(p + 4) > len(data) - 8:
        return None
    cdef Py_ssize_t at = data.find(FIELDS, 8, 8 + load32(p + 4))
    if at < 0:
        return None
    cdef Mac mac
    cdef bytes own
    mac, own = _signer(access_key, secret_key)
    at += len(FIELDS)
    cdef bytes signed = PyBytes_FromStringAndSize(NULL, len(data) + len(own))
    cdef uint8_t *q = <uint8_t *>PyBytes_AS_STRING(signed)
    memcpy(store32(store32(q, len(signed) - 4), load32(p + 4) + len(own)), p + 8, at - 8)
    memcpy(q + at, PyBytes_AS_STRING(own), len(own))
    memcpy(q + at + len(own), p + at, len(data) - at)
    cdef Fields fields = Fields()
    if not fields._read(q + 4, len(signed) - 4, MAX_FIELDS) or fields._all_fields.start != q + at:
        return None
    cdef Value text = fields._signed_text()
    cdef uint8_t *quote = q + at + len(own) - 2
    mac.sign(&text, &fields._body, quote - SIGNATURE_BYTES)
    quote[0] = c'"'
    return signed


cdef class Cached:
    """A `Grant`, with the HMAC of its secret key."""

    cdef Mac mac
    cdef object rules
    cdef tuple users
    # Its key in the cache.
    cdef str remote
    cdef int64_t code
    cdef bytes deciding


cdef class FastCheck(Fields):
    """Checks frames, and signs those that are forwarded."""

    cdef object _decide, _rules, _users, _mac_of
    cdef dict _grants
    # The grant of the last frame, which the next one probably has too.
    cdef Cached _last
    cdef tuple _deciding
    # Bit n is set if the name of a deciding field starts with a character that is n modulo 64.
    cdef uint64_t _initials

    def __init__(self, decide, rules, users):
        self._decide, self._rules, self._users = decide, rules, users
        self._mac_of = lru_cache(MAX_MACS)(Mac)
        self._grants, self._deciding = {}, DECIDING_FIELDS
        self._initials = sum({<object>1 << name[0] % 64 for name in self._deciding})

    def forget(self):
        self._grants.clear()
        self._last = None

    def admits(self, str remote not None, bytes frame not None):
        cdef const uint8_t *p = <const uint8_t *>PyBytes_AS_STRING(frame)
        cdef Py_ssize_t size = PyBytes_GET_SIZE(frame)
        cdef Cached cached = self._last
        cdef Value deciding
        if size < 4 or load32(p) > MAX_HEADER_BYTES or not self._read(p, size, MAX_FIELDS):
            return False
        deciding = self._deciding_text()
        if (
            cached is None
            or cached.remote is not remote
            or cached.code != self._code
            or not _is(&deciding, cached.deciding, <uint32_t>len(cached.deciding))
        ):
            cached = self._grants.get((remote, self._code, deciding.start[:deciding.size]))
            self._last = cached
        if cached is not None and self._holds(cached):
            return cached.mac is None or self._is_signed(cached.mac)
        grant = self._decide(remote, self._code, self._deciding_fields())
        if grant is None:
            return False
        cached = Cached.__new__(Cached)
        cached.rules, cached.users = grant.rules, grant.users
        cached.remote, cached.code = remote, self._code
        cached.deciding = deciding.start[:deciding.size]
        if grant.secret_key is not None:
            cached.mac = self._mac_of(grant.secret_key)
            if not self._is_signed(cached.mac):
                return False
        if grant.may_cache and deciding.size <= MAX_DECIDING_BYTES:
            if len(self._grants) >= MAX_GRANTS:
                self._grants.clear()
            self._last = self._grants[remote, cached.code, cached.deciding] = cached
        return True

    cdef bint _holds(self, Cached cached) except -1:
        stored = self._users.stored
        for name, user in cached.users:
            if stored.get(name) is not user:
                return False
        return cached.rules is self._rules()

    cdef bint _is_deciding(self, const Field *field) except -1:
        if not self._initials >> field.name.start[0] % 64 & 1:
            return False
        for name in self._deciding:
            if _is(&field.name, PyBytes_AS_STRING(name), <uint32_t>PyBytes_GET_SIZE(name)):
                return True
        return False

    cdef Value _deciding_text(self) except *:
        cdef uint8_t *q = self._free
        cdef int n
        for n in range(self._count):
            if self._is_deciding(self._sorted[n]):
                q = _put(q, &self._sorted[n].text)
        return Value(self._free, <uint32_t>(q - self._free))

    cdef dict _deciding_fields(self):
        cdef dict fields = {}
        cdef const Field *f
        cdef int n
        for n in range(self._count):
            f = &self._fields[n]
            if self._is_deciding(f):
                fields[f.name.start[:f.name.size].decode()] = f.value.start[:f.value.size].decode()
        return fields

    def vouch(self, keys, bytes data not None):
        cdef const uint8_t *p = <const uint8_t *>PyBytes_AS_STRING(data)
        cdef const uint8_t *end = p + PyBytes_GET_SIZE(data)
        cdef bytes own = b',"AccessKey":%b,%b' % (encode_json(keys.access_key), UNSIGNED)
        cdef list signed = []
        cdef Mac mac = self._mac_of(keys.secret_key)
        while p < end:
            if end - p < 4 or load32(p) > end - p - 4:
                raise ValueError("half a frame")
            signed.append(self._vouched(p + 4, load32(p), own, mac))
            p += 4 + load32(p)
        return b"".join(signed)

    cdef bytearray _vouched(self, const uint8_t *p, uint32_t size, bytes own, Mac mac):
        """Return a whole frame with the client's name as lmqAccount, and `own` as the last fields."""
        cdef bytearray made = bytearray(4 + size + len(b',"lmqAccount":""') + len(own))
        cdef uint8_t *start = <uint8_t *>PyByteArray_AS_STRING(made)
        cdef uint8_t *q
        cdef uint8_t *own_end
        cdef const uint8_t *at
        cdef const Field *field
        cdef Value part
        cdef int n
        if not self._read(p, size, MAX_FIELDS + ADDED_FIELDS - 3):
            raise ValueError("a frame that was not admitted")
        part = Value(p, <uint32_t>(self._all_fields.start - p))
        q = _put(start + 4, &part)
        for n in range(self._count):
            field = &self._fields[n]
            if not _is(&field.name, b"AccessKey", 9) and not _is(&field.name, b"Signature", 9):
                q = _put(q, &field.text)
                q[0] = c','
                q += 1
        field, part = self._find(b"AccessKey", 9), Value(<const uint8_t *>b'""', 2)
        if field != NULL:
            at = field.text.start + field.text.size
            part = Value(field.value_at, <uint32_t>(at - field.value_at))
        memcpy(q, b'"lmqAccount":', 13)
        q = _put(q + 13, &part)
        memcpy(q, PyBytes_AS_STRING(own), len(own))
        own_end, at = q + len(own), self._all_fields.start + self._all_fields.size
        part = Value(at, <uint32_t>(p + size - at))
        q = _put(own_end, &part)
        store32(store32(start, <uint32_t>(q - start - 4)), <uint32_t>(q - start - 8 - self._body.size))
        if not self._read(start + 4, q - start - 4, MAX_FIELDS + ADDED_FIELDS):
            raise ValueError("a frame that was forwarded before")
        part = self._signed_text()
        mac.sign(&part, &self._body, own_end - 1 - SIGNATURE_BYTES)
        (own_end - 1)[0] = c'"'
        del made[q - start:]
        return made

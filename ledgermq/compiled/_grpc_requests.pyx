# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True
"""Twins of `read_usual_send` in `proxy/messages.py`, and of `read_usual_acks` in `proxy/requests.py`.

They leave a request to Python if that might reject it, or if it has a field of another kind of
message, an unknown field, or a field twice. messaging.proto has the field numbers.
"""

from libc.string cimport memcmp

from ._bytes cimport int64_t, uint8_t, uint32_t, uint64_t
from ._protobuf cimport LENGTH, VARINT, Field, read_field

# Set by `twin_in`.
Outgoing = UsualSend = UsualAcks = reserved = None

cdef enum:
    NORMAL = 1
    FIFO = 2
    PLAIN = 1
    # Field numbers.
    TOPIC = 1
    USER_PROPERTIES = 2
    SYSTEM_PROPERTIES = 3
    BODY = 4
    TAG = 1
    KEYS = 2
    MESSAGE_ID = 3
    DIGEST = 4
    ENCODING = 5
    TYPE = 6
    BORN_TIME = 7
    BORN_HOST = 8
    QUEUE_ID = 13
    GROUP = 17
    TRACE = 18
    FIELDS = 19
    MAX_ACK_BYTES = 4096

# The wire type of each field that a message may have: n for a number, b for bytes, r for repeated.
cdef const char *REQUEST = b"-b"
cdef const char *MESSAGE = b"-brbb"
cdef const char *SYSTEM = b"-brbbnnbb----n---bb"
cdef const char *ACK = b"-bbb"
cdef const char *TEXTS = b"-bb"
cdef const char *NUMBERS = b"-nn"
cdef const char *NUMBER_AND_TEXT = b"-nb"


cdef bint _read(const Field *outer, const char *kinds, int count, Field *fields) noexcept:
    """Read a nested message into `fields`, by number; a missing one is 0, or empty."""
    cdef const uint8_t *p = outer.start
    cdef const uint8_t *end = p + outer.value
    cdef uint32_t seen = 0
    cdef Field field
    cdef int n
    for n in range(count):
        fields[n].start, fields[n].value = p, 0
    while p != end:
        p = read_field(p, end, &field)
        if p == NULL or field.number >= <uint32_t>count or kinds[field.number] == c'-':
            return False
        if field.kind != <uint32_t>(VARINT if kinds[field.number] == c'n' else LENGTH):
            return False
        if seen >> field.number & 1 and kinds[field.number] != c'r':
            return False
        seen |= 1 << field.number
        fields[field.number] = field
    return True


cdef str _text(const Field *field):
    """Return a text; None if it has a control character or is not UTF-8."""
    cdef uint64_t n
    for n in range(field.value):
        if field.start[n] < 0x20 or field.start[n] == 0x7F:
            return None
    try:
        return field.start[:field.value].decode()
    except UnicodeDecodeError:
        return None


cdef str _name(const Field *field):
    """Like `_text`, but also None for a text of spaces."""
    cdef str text = _text(field)
    return None if text is None or text.isspace() else text


cdef bint _add_own(const Field *message, list parts, config) except -1:
    """Add the user's properties; False if one is invalid, or there are too many."""
    cdef const uint8_t *p = message.start
    cdef const uint8_t *end = p + message.value
    cdef Field field
    cdef Field pair[3]
    cdef set names = set()
    cdef int64_t size = 0
    while p != end:
        p = read_field(p, end, &field)
        if p == NULL:
            return False
        if field.number != USER_PROPERTIES:
            continue
        if not _read(&field, TEXTS, 3, pair) or len(names) >= config.user_property_max_num:
            return False
        name, value = _name(&pair[1]), _text(&pair[2])
        if not name or value is None or name in reserved or name in names:
            return False
        names.add(name)
        size += pair[1].value + pair[2].value
        _add(parts, name, value)
    return not names or size <= config.max_user_property_size


cdef str _keys(const Field *system):
    """Return the keys, joined by spaces; None if one is invalid."""
    cdef const uint8_t *p = system.start
    cdef const uint8_t *end = p + system.value
    cdef Field field
    cdef list keys = []
    while p != end:
        p = read_field(p, end, &field)
        if p == NULL:
            return None
        if field.number == KEYS and field.value:
            keys.append(_name(&field))
    return None if None in keys else " ".join(keys)


cdef int _add(list parts, str name, str value) except -1:
    if value:
        parts += (name, "\x01", value, "\x02")
    return 0


def read_usual_send(bytes data not None, config):
    cdef Field whole
    cdef Field request[2]
    cdef Field message[5]
    cdef Field system[FIELDS]
    cdef Field topic[3]
    cdef Field born[3]
    cdef Field digest[3]
    cdef list parts = []
    whole.start, whole.value = data, len(data)
    if not (
        _read(&whole, REQUEST, 2, request)
        and _read(&request[1], MESSAGE, 5, message)
        and _read(&message[TOPIC], TEXTS, 3, topic)
        and _read(&message[SYSTEM_PROPERTIES], SYSTEM, FIELDS, system)
        and _read(&system[BORN_TIME], NUMBERS, 3, born)
        and _read(&system[DIGEST], NUMBER_AND_TEXT, 3, digest)
        and NORMAL <= system[TYPE].value <= FIFO
        and system[ENCODING].value <= PLAIN
        and born[1].value < 1ULL << 40
        and 0 < message[BODY].value <= config.max_message_size
        and _add_own(&request[1], parts, config)
    ):
        return None
    name, message_id = _text(&topic[2]), _text(&system[MESSAGE_ID])
    tag, group, keys = _name(&system[TAG]), _name(&system[GROUP]), _keys(&message[SYSTEM_PROPERTIES])
    host, trace = _text(&system[BORN_HOST]), _text(&system[TRACE])
    if None in (name, message_id, tag, group, keys, host, trace) or not message_id or "|" in tag:
        return None
    if group and len(group) >= config.max_message_group_size:
        return None
    _add(parts, "__BORNHOST", host)
    _add(parts, "BORN_TIMESTAMP", str(born[1].value * 1000 + born[2].value // 1_000_000))
    _add(parts, "TAGS", tag)
    _add(parts, "KEYS", keys)
    _add(parts, "__SHARDINGKEY", group)
    _add(parts, "TRACE_CONTEXT", trace)
    _add(parts, "PGROUP", name)
    _add(parts, "UNIQ_KEY", message_id)
    _add(parts, "WAIT", "true")
    body = message[BODY].start[:message[BODY].value]
    out = Outgoing(name, body, 0, 0, "".join(parts), message_id, group)
    return UsualSend(out, FIFO if group and system[TYPE].value == FIFO else NORMAL)


cdef inline bint _is_equal(const Field *a, const Field *b) noexcept:
    return a.value == b.value and memcmp(a.start, b.start, a.value) == 0


def read_usual_acks(requests):
    cdef Field whole, first_group, first_topic
    cdef Field request[4]
    cdef Field group[3]
    cdef Field topic[3]
    cdef Field entry[3]
    cdef list message_ids = [], handles = []
    cdef tuple kept = tuple(requests)  # keeps the bytes alive to which `first_group` points
    cdef bytes data
    cdef str group_name = "", topic_name = ""
    for data in kept:
        whole.start, whole.value = data, len(data)
        if not (
            len(data) <= MAX_ACK_BYTES
            and _read(&whole, ACK, 4, request)
            and request[3].value
            and _read(&request[1], TEXTS, 3, group)
            and _read(&request[2], TEXTS, 3, topic)
            and _read(&request[3], TEXTS, 3, entry)
        ):
            break
        if not handles:
            first_group, first_topic = group[2], topic[2]
            group_name, topic_name = _text(&first_group), _text(&first_topic)
        elif not (_is_equal(&group[2], &first_group) and _is_equal(&topic[2], &first_topic)):
            break
        message_id, handle = _text(&entry[1]), _text(&entry[2])
        if group_name is None or topic_name is None or message_id is None or handle is None:
            break
        message_ids.append(message_id)
        handles.append(handle)
    return UsualAcks(group_name or "", topic_name or "", message_ids, handles)

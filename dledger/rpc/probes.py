"""The frames with which members measure and compare their delays. No I/O."""

import msgspec

from ledgermq.base.errors import FrameError
from ledgermq.dledger.raft.comparison import Vitals

from .codec import Frame, Kind, encode

# Only a node that announces this word gets these frames; a library's node does not.
PROBES_WORD = "vitals"
KINDS = frozenset({Kind.PROBE, Kind.PROBE_REPLY, Kind.VITALS})
# Longer than an Ethernet packet, so that a link which loses full packets loses the probes too.
_MIN_BYTES = 2048


def encode_probe(sent_ms: int, size_bytes: int) -> bytes:
    """Encode a probe with the sender's time."""
    return encode(Kind.PROBE, (sent_ms,), bytes(max(size_bytes, _MIN_BYTES)))


def encode_reply(value: int) -> bytes:
    """Encode the reply to the probe with this time, or the receipt for this number of bytes."""
    return encode(Kind.PROBE_REPLY, (value,))


def encode_vitals(vitals: Vitals) -> bytes:
    """Encode a member's delays as a map, to which later releases can add keys."""
    return encode(Kind.VITALS, (msgspec.to_builtins(vitals),))


def value_of[T](frame: Frame, wanted: type[T]) -> T:
    """Return the number or the vitals in a frame.

    Raises:
        FrameError: the frame has no such value.
    """
    try:
        return msgspec.convert(frame.head[0] if frame.head else None, wanted)
    except msgspec.ValidationError as e:
        raise FrameError(f"{frame.kind.name}: {e}") from e

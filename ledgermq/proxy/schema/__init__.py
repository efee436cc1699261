"""The messages of RocketMQ's gRPC service: messaging.proto defines them, `pb` has their classes."""

from . import pb


def to_ms(time: pb.Time) -> int:
    """Return a `Time` in milliseconds."""
    return time.seconds * 1000 + time.nanos // 1_000_000


def set_ms(time: pb.Time, ms: int) -> None:
    """Set a `Time` from milliseconds."""
    time.seconds, time.nanos = ms // 1000, ms % 1000 * 1_000_000

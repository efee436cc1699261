"""CRC-32 as zlib computes it, for peer frames, log entries, records and message bodies."""

from ledgermq.compiled import twin_in

try:
    # Uses the CPU's CRC instructions: up to 20 times as fast on long data.
    from zlib_ng.zlib_ng import crc32 as _pure
except ImportError:
    from zlib import crc32 as _pure

__all__ = ["crc32"]

crc32 = twin_in("_crc32")(_pure)

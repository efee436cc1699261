"""Maps keys to queues. Stored messages depend on these results, so they never change."""

from collections.abc import Mapping
from hashlib import blake2b

# A copy is cheaper than a new one.
_EMPTY_HASH = blake2b(digest_size=8)


def queue_of_key(key: str, queues: Mapping[str, int]) -> tuple[str, int] | None:
    """Return the broker name and queue id of a key, given the write queues of each broker name."""
    best, best_name = b"", ""
    for name, count in queues.items():
        if count:
            hasher = _EMPTY_HASH.copy()
            hasher.update(f"{name}\0{key}".encode())
            if (score := hasher.digest()) > best:
                best, best_name = score, name
    return (best_name, jump_hash(int.from_bytes(best), queues[best_name])) if best else None


def jump_hash(key: int, buckets: int) -> int:
    """Return a bucket from 0 on; if there is one more, few keys move.

    Source: Lamping and Veach, A Fast, Minimal Memory, Consistent Hash Algorithm.
    """
    bucket, following = 0, 0
    while following < buckets:
        bucket = following
        key = (key * 2862933555777941757 + 1) & 0xFFFF_FFFF_FFFF_FFFF
        following = int((bucket + 1) * (1 << 31) / ((key >> 33) + 1))
    return bucket

"""Maps keys to queues. Stored messages depend on these results, so they never change."""

from collections.abc import Mapping
from hashlib import blake2b


def queue_of_key(key: str, queues: Mapping[str, int]) -> tuple[str, int] | None:
    """Return the broker name and queue id of a key, given the write queues of each broker name."""
    scores = {name: _hash(f"{name}\0{key}") for name, count in queues.items() if count}
    if not scores:
        return None
    name = max(scores, key=scores.__getitem__)
    return name, jump_hash(scores[name], queues[name])


def _hash(text: str) -> int:
    return int.from_bytes(blake2b(text.encode(), digest_size=8).digest())


def jump_hash(key: int, buckets: int) -> int:
    """Return a bucket from 0 on; if there is one more, few keys move.

    Source: Lamping and Veach, A Fast, Minimal Memory, Consistent Hash Algorithm.
    """
    bucket, following = 0, 0
    while following < buckets:
        bucket = following
        key = (key * 2862933555777941757 + 1) % (1 << 64)
        following = int((bucket + 1) * (1 << 31) / ((key >> 33) + 1))
    return bucket

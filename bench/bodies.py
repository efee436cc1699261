"""Message bodies that compress as those of real programs do."""

import json
import random
from functools import cache


@cache
def orders(size: int) -> bytes:
    """Return `size` bytes of JSON, which compress to about a fifth."""
    draw, rows = random.Random(1), bytearray()
    while len(rows) < size:
        row = {
            "id": draw.getrandbits(40),
            "sku": f"SKU-{draw.randrange(5000)}",
            "n": draw.randrange(9),
            "price": draw.randrange(99999) / 100,
            "state": draw.choice(["paid", "open", "sent"]),
        }
        rows += f"{json.dumps(row)},".encode()
    return bytes(rows[:size])

"""Sends with unusual arguments, on both sides of the limits that the manual states."""

import time
import zlib
from random import Random
from typing import Any

from ledgermq import Admin
from tests.stories.programs import own

from .transcript import fields, to_datetime

_MIB, _DAY_S = 1 << 20, 86_400
_VALUES: dict[str, tuple[Any, ...]] = {
    "size": (0, 4095, 4096, _MIB, 4 * _MIB, 4 * _MIB + 1),
    "name": (127, 128),
    "tag": ("订单", "a b", " a", "a||b", "*", "x" * 300),
    "keys": (["a b"], "one", ["订单", "订单"], [""], [f"k{n}" for n in range(200)]),
    "key": ("", "a b", "x" * 300),
    "properties": ({"n": ""}, {"TAGS": "a"}, {"n": "a\x01b"}, {"a b": "=;,"}, {"名": "值"}),
    "filling": (20_000, 32_000, 33_000),
    "delay": (0, -1, 0.001, _DAY_S, 3 * _DAY_S - 60, 3 * _DAY_S + 60),
    "delay_level": (0, 18, 19),
    "due_in": (-60, _DAY_S, 4 * _DAY_S),
}


def draw_send(random: Random) -> dict[str, Any]:
    """Return the arguments of `send` after its clients."""
    names = random.sample(sorted(_VALUES), random.choice((1, 2)))
    return {name: random.choice(_VALUES[name]) for name in names}


async def send(
    producer: Any, admin: Admin, size: int = 9, name: int = 9, filling: int = 0, **options: Any
) -> object:
    """Send to a topic that the first send creates; return the stored message.

    Args:
        size, name, filling: the lengths of the body, of the topic's name, and of one more property.
    """
    if filling:
        options["properties"] = options.get("properties", {}) | {"filling": "x" * filling}
    if "due_in" in options:
        options["deliver_at"] = to_datetime(time.time() + options.pop("due_in"))
    sent = await producer.send(own("T8").ljust(name, "_"), Random(0).randbytes(size), **options)
    if {"delay", "delay_level", "deliver_at"} & {*options}:
        return "delayed"
    found: Any = await admin.message(sent.offset_msg_id)
    given = [found.properties.get(key) for key in options.get("properties", ())]
    return fields(found, "tag keys key"), zlib.crc32(found.body), given

# ruff: noqa: RUF012 (msgspec gives every instance an empty list or dict of its own)
"""Converts the request modes of consumer groups between Java's file and ledgermq's offsets.

See `requests/consumers/assignments.py`. A group that changed from pop to pull in a migration would
never read the retries of its popped messages.
"""

from ledgermq.broker.state.hidden_rows import REQUEST_MODE_ID
from ledgermq.broker.state.offset_keys import FlatOffsets
from ledgermq.remoting.bodies.base import Body
from ledgermq.remoting.bodies.pop import POP_MODE, RequestMode


class RequestModeTable(Body):
    """`config/messageRequestMode.json`: the modes by topic and group."""

    message_request_mode_map: dict[str, dict[str, RequestMode]] = {}


def mode_offsets(table: RequestModeTable) -> FlatOffsets:
    """Return the consumer groups in pop mode, encoded as offsets."""
    return {
        (group, topic, REQUEST_MODE_ID): max(mode.pop_share_queue_num, 0) + 1
        for topic, groups in table.message_request_mode_map.items()
        for group, mode in groups.items()
        if mode.mode == POP_MODE
    }


def mode_table(offsets: FlatOffsets) -> RequestModeTable:
    """The reverse of `mode_offsets`."""
    table = RequestModeTable()
    for (group, topic, queue_id), value in offsets.items():
        if queue_id == REQUEST_MODE_ID and value:
            table.message_request_mode_map.setdefault(topic, {})[group] = RequestMode(
                topic=topic, consumer_group=group, mode=POP_MODE, pop_share_queue_num=value - 1
            )
    return table

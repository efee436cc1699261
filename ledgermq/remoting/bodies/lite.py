# ruff: noqa: RUF012 (msgspec gives every instance an empty list or dict of its own)
"""Subscriptions to the names of a lite topic: request 77051 of ledgermq, and its reply.

The leader keeps a client's subscriptions in memory. mqproxy or the Python consumer keeps a copy,
and restores them from it at a new leader. In an exclusive group, the log has the *claim* of each
name: the client that has added it last. No copy and no list of names gives it to another client.
"""

from typing import Final, Literal

from ledgermq.remoting.headers.base import Int64

from .base import Body

# The error text for a client with too many names starts so.
OVER_QUOTA: Final = "too many subscriptions"

Action = Literal["add", "remove", "replace", "restore"]


class NameStart(Body):
    """Where a name continues.

    Attributes:
        by: "offset": after `value` of its messages. "tail": before its last `value` messages.
            "time": at the first message that was stored at `value`, ms since 1970, or later.
    """

    by: Literal["offset", "tail", "time"] = "offset"
    value: Int64 = 0


class SubscribeRequest(Body):
    """A change of a client's names.

    Attributes:
        action: "restore" offers the copy to the leader, which keeps the newer of both.
        names: False, with "restore": another client has taken the name.
        version: that of the copy. The response is code 25 if the leader needs a "restore" first.
        start: with "add"; None: the names continue where the consumer group is.
    """

    consumer_group: str = ""
    topic: str = ""
    client_id: str = ""
    action: Action = "restore"
    names: dict[str, bool] = {}
    version: Int64 = 0
    start: NameStart | None = None


class Subscribed(Body):
    """The client's names, as in a restore; None: the copy lacks only this add or removal."""

    version: Int64 = 0
    names: dict[str, bool] | None = None

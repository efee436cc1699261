"""Refuses a backup that would lack messages, and names a better node. No I/O."""

from collections.abc import Callable, Sequence
from typing import NamedTuple, NoReturn

from ledgermq.dledger.errors import CallerError

_FORCE = "To copy this store anyway, add --force"


class Committed(NamedTuple):
    """What another node had committed when the backup began.

    Attributes:
        node: its name and address.
        end: the index of its last committed entry; without a group, the end of its log in bytes.
        term: that entry's term, if it is known.
    """

    node: str
    end: int
    term: int | None = None


def _best(others: Sequence[Committed]) -> str:
    return max(others, key=lambda other: other.end).node if others else "another node"


def refuse_if_behind(others: Sequence[Committed], holds: Callable[[Committed], bool]) -> None:
    """Raise CallerError unless this store `holds` what each of the others has committed."""
    if ahead := [other for other in others if not holds(other)]:
        raise CallerError(
            f"this store lacks entries that {_best(ahead)} has committed. Back up that node, or"
            f" repeat the command when this one has caught up. {_FORCE}"
        )


def refuse_uncompared(reason: str) -> NoReturn:
    """Raise the CallerError for a store that others may have left behind."""
    raise CallerError(
        f"this store may lack the newest messages: {reason}. Check the network, the keys, and"
        f" namesrvAddr or NAMESRV_ADDR; or back up the leader. {_FORCE}"
    )


def refuse_early_removal(others: Sequence[Committed]) -> NoReturn:
    """Raise the CallerError for a store with the mark of `EarlyRemoval`."""
    raise CallerError(
        "this node has removed log files on a full disk before it had the copies of their unread"
        f" and delayed messages. Back up {_best(others)}, or free space here and let this node"
        f" catch up. {_FORCE}"
    )

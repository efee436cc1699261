"""The types that a program gives to a `Node`, or gets from it."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from os import PathLike
from typing import Any, Protocol


@dataclass(frozen=True, slots=True)
class Entry:
    """A committed entry; it is equal on all nodes.

    Attributes:
        index: its place in the log. Indexes rise, with gaps for the library's own entries.
        term: the token of the leader that has appended it.
        time_ms: that leader's clock, in milliseconds since 1970. It can go back.
        data: what was passed to `append` or `submit`.
    """

    index: int
    term: int
    time_ms: int
    data: bytes


class StateMachine(Protocol):
    """Your state: any object with these three methods. They run on the event loop.

    Give each `Node` an empty one. It gets the newest snapshot, and then the entries behind it.
    """

    def apply(self, entry: Entry, /) -> Any:
        """Change the state, and return the result of `submit`. Use nothing but state and entry.

        Raise `Rejected` to refuse the entry. Any other exception stops the node.
        """

    def snapshot(self) -> bytes:
        """Return the whole state."""

    def restore(self, data: bytes, /) -> None:
        """Replace the whole state by one that `snapshot` has returned, here or at another node."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Status:
    """What one node knows at one moment; the other nodes may know more.

    Attributes:
        leader: the leader's name, or None. To act as the leader, use `while_leader`.
        term: the number of the newest election.
        first_index: where this node's log starts.
        applied_index: the last entry that this node has applied; -1 before the first.
        commit_index: the last entry that the group has committed, as far as this node knows.
        lag: by name, how many committed entries a member has not applied. The leader has all
            members, with what each has last confirmed; another node has only itself.
        members: the address of each member, by its name.
        voters: the members with a vote; a new one has none until it has copied the log.
        problems: a sentence for each thing that needs attention; none in a healthy group.
    """

    leader: str | None
    term: int
    first_index: int
    applied_index: int
    commit_index: int = -1
    lag: Mapping[str, int] = field(default_factory=dict)
    members: Mapping[str, str]
    voters: tuple[str, ...]
    problems: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Tls:
    """The PEM files for TLS between the nodes. Changed files are used without a restart.

    Attributes:
        cert_file: this node's certificate, which must name its host in `peers`.
        key_file: the private key of that certificate, without a password.
        ca_file: the CA that issues the certificates of all members.
    """

    cert_file: str | PathLike[str]
    key_file: str | PathLike[str]
    ca_file: str | PathLike[str]

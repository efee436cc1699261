"""What the machines report, and what they are told to change. No I/O."""

from msgspec import Struct, field

from ledgermq.deploy.confs import STORE_KEY
from ledgermq.deploy.record import Applied, Record, Values


class Server(Struct, frozen=True):
    """A service that runs or is enabled.

    Attributes:
        pid: 0 if it does not run.
        is_current: it has loaded the new release, and its file and unit as they are now.
        is_old: it runs another installation.
    """

    pid: int = 0
    is_current: bool = False
    is_old: bool = False


class Facts(Struct, frozen=True):
    """A machine.

    Attributes:
        servers: by the names of their files; none on a machine that has not joined.
        files: those of them that exist, the certificates without their key, and empty copies.
        has_release: /opt/ledgermq leads to the new release.
        old_units, edited_units: those that `apply` replaces, and those that it keeps.
        stores: the folders of the stores that exist, by the names of their brokers' files.
        disk_bytes: the size of the disk for new stores.
    """

    servers: dict[str, Server] = {}
    files: dict[str, bytes] = {}
    record: Record = field(default_factory=Record)
    has_release: bool = False
    old_units: list[str] = []
    edited_units: list[str] = []
    stores: dict[str, str] = {}
    disk_bytes: int = 0


class Edit(Struct, frozen=True):
    """The future of a configuration file.

    Attributes:
        before: its present content; None if it is missing.
        changes: the present and the future value of each key that changes.
        managed: the future `Applied.values`.
    """

    name: str
    before: bytes | None
    after: bytes
    changes: dict[str, tuple[str | None, str | None]]
    managed: Values

    @property
    def needs_folders(self) -> bool:
        """Whether its server or its store is new."""
        return self.before is None or STORE_KEY in self.changes

    def applied_after(self, earlier: Applied) -> Applied:
        """Return the record's entry; an earlier change that is not proven can still be undone."""
        if self.before is None:
            return Applied(self.managed)
        undo = {key: old for key, (old, _) in self.changes.items()} | earlier.undo
        values_before = earlier.values_before if earlier.undo else earlier.values
        return Applied(self.managed, undo, values_before if undo else {})


class Progress(Struct, frozen=True):
    """A server after its start.

    Attributes:
        trouble: why it does not answer, or its last lines if it has ended; "" if it answers.
    """

    trouble: str
    has_ended: bool = False
    cpu_s: float = 0
    disk_bytes: int = 0


class GroupState(Struct, frozen=True):
    """A broker group.

    Attributes:
        problem: why it has no `leader`.
        is_registered: the name servers know a broker of it.
        is_refused: the cause is the operator's profile.
        members: their addresses by their ids, as in `BrokerStatus.members`.
        troubles: the members that are down or have not caught up, each with a clause about it.
        behind: the entries that each member lacks.
    """

    leader: str = ""
    problem: str = ""
    is_refused: bool = False
    is_registered: bool = False
    members: dict[str, str] = {}
    voters: list[str] = []
    troubles: dict[str, str] = {}
    behind: dict[str, int] = {}


class Report(Struct, frozen=True):
    """The result of the load on a broker group, as `drill` gives it."""

    lines: list[str]
    reasons: list[str]
    json: dict[str, object]

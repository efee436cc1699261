"""How a machine differs from the folder, and what the change may do to clients. No I/O."""

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from ledgermq import __version__
from ledgermq.base.config.keys import Apply
from ledgermq.base.net.tls.certificates import certificates_in
from ledgermq.deploy.bundle import values_in
from ledgermq.deploy.confs import CA_FILE, DASHBOARD_CONF, METRICS_KEY, SERVER_FILE, kind_of
from ledgermq.deploy.keys import names_of
from ledgermq.deploy.plan import Machine
from ledgermq.deploy.service import is_unit_of, unit_of

from .edits import NAME_SERVER_KEYS, shown
from .facts import Edit, Facts, Server


@dataclass(frozen=True, slots=True, repr=False)
class Differences:
    """A machine with its future files.

    Attributes:
        version: the one that it had at first; "" for none.
        files: the certificates that change, and the new copies of the folder's files.
        loses_dashboard: `apply` stops and disables it.
        future_version: it is an earlier one in a rollback.
    """

    machine: Machine
    facts: Facts
    version: str
    edits: list[Edit]
    files: dict[str, bytes]
    loses_dashboard: bool = False
    future_version: str = __version__

    @property
    def new(self) -> list[Edit]:
        """The edits of the servers that it does not have yet."""
        return [edit for edit in self.edits if edit.name not in self.facts.servers]

    def _server(self, edit: Edit) -> Server:
        return self.facts.servers.get(edit.name, Server())

    def pid(self, edit: Edit) -> int:
        """Return the process of a file's server; 0 if it does not run."""
        return self._server(edit).pid

    def restarts(self, *kinds: str) -> list[Edit]:
        """Return the edits of the servers whose loaded state differs; by default of all kinds."""
        return [
            edit
            for edit in self.edits
            if kind_of(edit.name) in kinds or not kinds
            if edit.after != edit.before
            or not self._server(edit).is_current
            or any(is_unit_of(Path(unit), edit.name) for unit in self.facts.old_units)
        ]

    def lines(self) -> list[str]:
        """Return a line for each difference; none if the machine matches."""
        facts, found = self.facts, []
        if not facts.has_release:
            another = " (another build)" if self.version == self.future_version else ""
            found.append(f"release: {self.version or 'none'} -> {self.future_version}{another}")
        new = [*self.files, *facts.old_units]
        if new := new + [edit.name for edit in self.edits if edit.before is None]:
            found.append(f"new files: {', '.join(new)}")
        for edit in self.edits:
            found += [
                f"{edit.name}: {key}: {shown(key, old)} -> {shown(key, future)}"
                for key, (old, future) in edit.changes.items()
            ]
        for verb, runs in ("start", False), ("restart", True):
            if units := [unit_of(e.name) for e in self.restarts() if bool(self.pid(e)) == runs]:
                found.append(f"{verb}: {', '.join(units)}")
        return found + [f"stop: {unit_of(DASHBOARD_CONF)}"] * self.loses_dashboard

    def warnings(self) -> Iterator[str]:
        """Yield what can cut off clients."""
        for edit in self.edits:
            for key, (_, new) in edit.changes.items() if edit.before is not None else ():
                yield from filter(None, [_cut_off(kind_of(edit.name), key, new)])
        present, future = self.facts.files, self.facts.files | self.files
        if SERVER_FILE in self.files and SERVER_FILE in present:
            if len(certificates_in(future[CA_FILE])) > 1:
                yield f"Clients that lack the folder's present {CA_FILE} will be cut off."
            if lost := _hosts(present[SERVER_FILE]) - _hosts(future[SERVER_FILE]):
                yield f"Clients that check the name {', '.join(sorted(lost))} will be cut off."


def place_in_group(edit: Edit) -> tuple[str, str]:
    """Return the broker group and the id of a server; a master or a slave has no id."""
    values = values_in(edit.after)
    return values.get("brokerName", ""), values.get("dLegerSelfId", "")


def _cut_off(kind: str, key: str, new: str | None) -> str:
    if key == "tls.server.mode":
        return "Clients without TLS will be cut off." if new == "enforcing" else ""
    if key == "groupAddress":
        return f"Clients that cannot reach {new} will be cut off." if new else ""
    if key == METRICS_KEY:
        return "Prometheus will be cut off, unless it has the folder's scrape configuration."
    if key in NAME_SERVER_KEYS:
        return f"Give your programs the new list of name servers: {new}"
    is_restricting = key in names_of(kind, Apply.RESTRICTS)
    return f"The change of {key} can cut off clients." if is_restricting else ""


def _hosts(pem: bytes) -> set[str]:
    try:
        from ledgermq.deploy.certificates import Authority  # noqa: PLC0415 (slow, and optional)

        return set(Authority.hosts_in(pem))
    except ImportError, ValueError:  # a damaged certificate has no clients
        return set()

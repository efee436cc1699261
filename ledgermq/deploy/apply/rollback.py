"""Whether machines can return to the release before this one, and to which installation."""

from collections.abc import Mapping
from typing import Final

from ledgermq.base.release import OLDEST_PEER_VERSION
from ledgermq.tooling.errors import CommandError

from .installer import Installation, Shelf
from .package import order_of

# The earlier release runs this with a store's folder, so it uses only what that release has. It
# changes nothing, and a running broker does not disturb it.
READ_STORE: Final = """
import json, pathlib, sys
from ledgermq.base.errors import LedgerMQError
from ledgermq.broker.queues.queue_snapshot import decode_payload
from ledgermq.broker.state.metadata_format import decode_rows
from ledgermq.dledger.store import identity, slots, snapshots

try:
    for path in pathlib.Path(sys.argv[1]).glob("dledger-*/identity.json"):
        slots.refuse_newer(path, json.loads(path.read_bytes())["version"], identity.FORMAT_VERSION)
        if snapshot := snapshots.SnapshotStore(path.with_name("snapshot")).newest:
            decode_rows(decode_payload(snapshot.payload).metadata)
except LedgerMQError as e:
    sys.exit(str(e))
"""


def earlier_installations(shelves: Mapping[str, Shelf], build: str) -> dict[str, Installation]:
    """Return by host the installation before the one with this build.

    A machine that has returned already, or was never upgraded, keeps its present one.

    Raises:
        CommandError: the machines would not end with one release that runs.
    """
    if not any(e and e.build == build for s in shelves.values() for e in (s.current, *s.staged)):
        raise CommandError(
            "No machine has this ledgermq. Run --rollback with the release that you want to leave."
        )
    found: dict[str, Installation] = {}
    for host, shelf in shelves.items():
        each = shelf.previous if shelf.current and shelf.current.build == build else shelf.current
        if not each or each.build == build:
            problem = "has no installation of an earlier release"
        elif not each.runs:
            problem = f"cannot start the Python of {each.folder}"
        elif order_of(each.version) < order_of(OLDEST_PEER_VERSION):
            problem = f"would get {each.version}, which the other members refuse"
        elif other := next((name for name, its in found.items() if its.build != each.build), None):
            problem = f"would get {each.folder}, with other code than {other} would"
        else:
            found[host] = each
            continue
        raise CommandError(
            f"No rollback is possible, because {host} {problem}. Nothing was changed."
        )
    return found

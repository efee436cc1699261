"""All files of one member, opened and closed together."""

import logging
from collections.abc import Collection
from contextlib import ExitStack, suppress
from pathlib import Path

from ledgermq.base.replaced_stores import Record
from ledgermq.dledger.errors import (
    CallerError,
    DamagedError,
    DiskFullError,
    FencedError,
    StorageError,
)
from ledgermq.dledger.host import Host
from ledgermq.dledger.ids import Standing
from ledgermq.dledger.member_list import MemberList, unsafe_removals
from ledgermq.dledger.names import NODE_NAMES, Names

from . import fence
from .copy_marker import CopyMarker
from .early_removal import EarlyRemoval
from .entry_index import UNIT_BYTES
from .hard_state import HardState
from .identity import StoreIdentity
from .last_run import DamageFile, LastRunFile
from .ledger import Ledger
from .recovery import open_ledger
from .restored import REPLACES, restored_term
from .segments import translated_errors
from .snapshots import SnapshotStore
from .standing import (
    COPIED,
    check_hard_state,
    check_last_run,
    check_lists,
    check_log,
    check_noted_damage,
    is_copied,
    worst_finding,
)

log = logging.getLogger(__name__)


class MemberStore:
    """Identity, term and vote, snapshots, and the recovered log.

    Attributes:
        store_id: random, created with the store or with its copy.
        originals: the ids that it had before it was copied.
        marker: detects a copy that has overwritten the store; the LogServer advances it.
        lifted_version: member lists up to this term and index cannot fence it; see `fence.py`.
        replaces: it was restored in place of a group that the operator has given up.
        early_removal: whether the log lacks files and the copies of their entries.
        earlier_election_ms: the longest minimum election timeout that earlier processes may
            have promised to a leader.
        lost_lists: `identity.json` was lost, so some member lists may exist only in the log.
        restored_term: entries up to this term are of another group; see `restored.py`.
        standing: whether this member's vote and log can be relied on.
        standing_reason: why not, for log messages; "" for a MEMBER.
    """

    def __init__(
        self,
        folder: Path,
        data_folder: Path | None,
        *,
        group: str,
        self_id: str,
        segment_bytes: int,
        index_bytes: int | None = None,
        sync_flush: bool = True,
        alone: bool = False,
        members: Collection[str] | None = None,
        bootstrap: bool = False,
        sets_aside: bool = False,
        election_ms: int = 0,
        host: Host | None = None,
        names: Names = NODE_NAMES,
    ) -> None:
        """Open or create the store.

        Args:
            folder: folder of the store.
            data_folder: folder of the log files, if not in `folder`.
            group: name of the node's group.
            self_id: id of the node.
            segment_bytes: size of a log file.
            index_bytes: see `open_ledger`.
            sync_flush: entries count after their fsync; otherwise a loss of power may remove some.
            alone: the configuration has no other node that could repair damage. Ignored once
                the log defines the members.
            members: the ids in the configuration, to compare them with the stored ones.
            bootstrap: open the store even if no other node can repair its damage.
            sets_aside: with `bootstrap`, even if intact entries are behind the damage.
            election_ms: the minimum election timeout of this process.
            host: the real machine unless given.
            names: the owner's words for advice.

        Raises:
            CallerError: the store is another node's, in use, has another segment size, was written
                by a newer program, or its restore is not complete; or `bootstrap` is refused; or
                `members` could start a second group.
            DamagedError: durable bytes are not what was written, and this node is alone, or Java
                wrote the store.
            FencedError: its group has replaced the store.
        """
        self._host = host or Host()
        self._folder, self._names = folder, names
        self._sync_flush, self._index_bytes = sync_flush, index_bytes
        with ExitStack() as opened:
            self._identity = StoreIdentity(
                folder,
                group=group,
                self_id=self_id,
                segment_bytes=segment_bytes,
                data_folder=data_folder,
                host=self._host,
                names=names,
            )
            opened.callback(self._identity.close)
            self._election_ms, self.earlier_election_ms = election_ms, self._identity.election_ms
            self._read_marks()
            if members is not None and not bootstrap:
                self._check_members(members)
            if logged := [known for known in self.lists if known.is_logged]:
                alone = all(len(known.members) == 1 for known in logged)
            lost_id = not self._identity.found or self._identity.damage is not None
            self._open_files(opened, segment_bytes, data_folder, bootstrap=bootstrap)
            if bootstrap:
                self._prepare_bootstrap(sets_aside=sets_aside)
            self._look_for_copy()
            self.standing, self.standing_reason = self._find_standing(
                alone=alone, bootstrap=bootstrap
            )
            self.lost_lists = lost_id and self.hard_state.present
            self._save_standing()
            opened.pop_all()
        self.store_id, self.originals = self._identity.store_id, self._identity.originals

    def _check_members(self, configured: Collection[str]) -> None:
        """Refuse a configuration whose majority could work beside that of the stored members."""
        last = self.lists[-1] if self.lists else None
        if last is None or any(known.is_logged for known in self.lists):
            return
        # The list of a restored store is that of another group, and does not name this store.
        own = {self._identity.store_id, *self._identity.originals}
        is_own = last.term > self.restored_term and not own.isdisjoint(last.binding.stores.values())
        if is_own and (missing := unsafe_removals(last.members.keys(), configured)):
            names = self._names
            raise CallerError(
                f"the store in {self._folder} belongs to a group of"
                f" {', '.join(sorted(last.members))}, and {names.peers} lacks {', '.join(missing)}."
                f" This node could then lead beside the group's leader. Correct {names.peers}, and"
                " remove only one node at a time. To continue without those nodes for good, start"
                f" once with {names.recover}. If the group works without them already, give this"
                f" node another {names.folder}"
            )

    def _open_files(
        self, opened: ExitStack, segment_bytes: int, data_folder: Path | None, *, bootstrap: bool
    ) -> None:
        folder, disk = self._folder, self._host.disk
        self.hard_state = HardState(folder, disk)
        opened.callback(self.hard_state.close)
        self._last_run = LastRunFile(folder, disk)
        opened.callback(self._last_run.close)
        self.lost_power = self._last_run.may_have_lost_power(self._host.boot_id)
        self.lost_unflushed = self._last_run.may_have_lost_entries(self._host.boot_id)
        self._damage_file = DamageFile(folder, disk)
        opened.callback(self._damage_file.close)
        self.snapshots = SnapshotStore(folder / "snapshot", disk)
        self.ledger: Ledger = open_ledger(
            folder,
            segment_bytes,
            data_folder,
            disk=disk,
            verify_from=self._damage_file.pos,
            snapshot_index=self.snapshots.index,
            skips_missing=bootstrap,
            index_bytes=self._index_bytes,
            names=self._names,
        )
        opened.callback(self.ledger.abandon)

    def _look_for_copy(self) -> None:
        folder, disk = self._folder, self._host.disk
        with translated_errors(folder / "mark", "read"):
            self._file_id = disk.file_id(folder / "mark")
            self.marker = CopyMarker(folder, disk)
        self._is_copied = is_copied(self._identity, self._file_id, self.marker)

    def _read_marks(self) -> None:
        folder, disk = self._folder, self._host.disk
        if fence.is_fenced(folder, disk):
            raise FencedError(folder, self._identity.store_id, self._names)
        self.lifted_version = fence.lifted_version(folder, disk)
        self.restored_term = restored_term(folder, disk, self._names)
        with translated_errors(folder, "read"):
            self.early_removal = EarlyRemoval(folder, disk)
            self.replaces = disk.exists(folder / REPLACES)

    def fence(self, replacement: Record) -> FencedError:
        """Write the fence file, so that no later start opens the store; return the error."""
        try:
            fence.fence(self._folder, self._host.disk, replacement)
        except (DiskFullError, StorageError) as e:
            log.error("the fence is not stored, so the next start must ask again: %s", e)
        return FencedError(self._folder, self.store_id, self._names)

    def chain_at(self, index: int) -> int | None:
        """Return the chain value of an entry; None if it cannot be read."""
        try:
            return self.ledger.end_before(index + 1)[1]
        except StorageError:
            return None

    @property
    def lists(self) -> tuple[MemberList, ...]:
        """Member lists whose entries are in the log, or were about to be written, by index."""
        return self._identity.lists

    def save_lists(self, lists: tuple[MemberList, ...]) -> None:
        """Save member lists; they are on disk when this returns.

        Raises:
            DiskFullError: no room.
        """
        self._identity.save(lists)

    def _prepare_bootstrap(self, *, sets_aside: bool) -> None:
        try:
            if not sets_aside:
                self._refuse_to_strand()
            self._drop_later_snapshots()
        except CallerError:
            self.ledger.undo_skip()
            raise

    def _refuse_to_strand(self) -> None:
        ledger, stranded = self.ledger, self.ledger.stranded
        if stranded is None or stranded.first.log_index > ledger.marks.mark.index:
            return
        paths = [ledger.data.path_of(base) for base in stranded.files(ledger.data)]
        raise CallerError(
            f"{self._names.recover} is refused: it would drop the entries"
            f" {stranded.first.log_index} to {stranded.last} behind the damage, in {len(paths)} log"
            f" files from {paths[0]} to {paths[-1].name}. The damage: {ledger.damage}. Put that"
            " file back, or use another node or a backup. To continue without those entries, add"
            f" {self._names.set_aside}: the nodes then keep their files in another folder"
        )

    def _drop_later_snapshots(self) -> None:
        """For a bootstrap: set aside the snapshots that are newer than the end of a damaged log."""
        ledger, newest = self.ledger, self.snapshots.index
        if newest > ledger.end_index and not self.snapshots.go_back(
            ledger.end_index, ledger.begin.index
        ):
            raise CallerError(
                f"{self._names.recover} is refused: the log in {self._folder} ends at entry"
                f" {ledger.end_index}, and no snapshot is that old. Use another node, or a backup"
            )

    # --- standing -----------------------------------------------------------------------------

    def _find_standing(self, *, alone: bool, bootstrap: bool) -> tuple[Standing, str]:
        """Return the worst standing that any file indicates, and the reason.

        Raises:
            DamagedError: no other node can repair the damage.
        """
        folder, state, ledger = self._folder, self.hard_state, self.ledger
        worst = worst_finding(
            check_log(folder, state, ledger)
            + check_noted_damage(self._damage_file, self._identity, alone=alone)
            + check_last_run(folder, state, self._last_run, self._host.boot_id)
            + ([COPIED] if self._is_copied else [])
            + check_hard_state(folder, state, self._identity, ledger)
        )
        standing, reason = check_lists(worst, self._identity, ledger)
        if standing is Standing.MEMBER or bootstrap:
            return standing, reason
        from_java = not self._identity.found and not state.present
        if from_java and ledger.damage is not None:
            raise _final(ledger.damage, "Repair it with the program that wrote it")
        if alone and worst[0] is Standing.DAMAGED:
            damage = ledger.damage or DamagedError(folder, 0, reason)
            raise _final(
                damage,
                "There is no other node to fill this one from. Restore a copy of the store, or"
                f" start once with {self._names.recover} to continue with what is left",
            )
        return standing, reason

    def _save_standing(self) -> None:
        """Store the standing before the node acts on it.

        The standing is derived from other files, so it is saved before they change. If the store
        has no hard state in the present format, the file `life` is written first: the next start
        would take a hard state without `life` as a sign that `life` was lost.
        """
        state = self.hard_state
        if state.earlier_form or not state.present:
            self._save_last_run(running=True)
        if state.earlier_form or not state.present or state.standing is not self.standing:
            state.save(state.term, state.vote, self.standing)
        self._save_last_run(running=True)
        self._save_identity()
        if self._damage_file.pos is not None:
            # The saved standing now reflects the damage, so clear its text, or it would outlast an
            # admission. Keep its position as long as the damaged bytes are in the files.
            self._damage_file.save(self._damage_file.pos if self.ledger.has_leftovers else None, "")

    def _save_identity(self) -> None:
        identity = self._identity
        is_new = not identity.found or identity.damage is not None
        has_changed, identity.file_id = identity.file_id != self._file_id, self._file_id
        if self._election_ms > identity.election_ms:
            has_changed, identity.election_ms = True, self._election_ms
        if is_new:
            identity.save()
        elif self._is_copied:
            identity.become_copy(self._host.new_id())
        # The next start tries again. A list can name the new id only after a successful save.
        with suppress(DiskFullError):
            if not is_new and (has_changed or self._is_copied):
                identity.save()
            self.marker.renew()

    def forget_earlier_election(self) -> None:
        """Store this process's timeout; call it when `earlier_election_ms` have passed."""
        self._identity.election_ms = self._election_ms
        with suppress(DiskFullError):  # the next start waits longer than it must
            self._identity.save()

    def _save_last_run(self, *, running: bool) -> None:
        self._last_run.save(self._host.boot_id, sync_flush=self._sync_flush, running=running)

    def note_damage(self, damage: DamagedError) -> None:
        """Store where a read met damage: the next start verifies the log there, and does not vote.

        Damage in files outside of the log is ignored.
        """
        ledger, path, text = self.ledger, damage.path, str(damage)
        try:
            if not isinstance(path, Path) or not path.name.isdigit():
                return
            pos = int(path.name) + damage.offset
            if path.parent == ledger.index.segments.folder:
                pos, text = _segment_of(ledger, pos // UNIT_BYTES), ""
            elif path.parent != ledger.data.folder:
                return
            self._damage_file.save(pos - pos % ledger.data.segment_bytes, text)
        except StorageError as e:
            log.error("%s: the damage could not be recorded: %s", self._folder, e)

    # --- closing ------------------------------------------------------------------------------

    def close(self, commit: int | None) -> None:
        """Close all files. `commit` is None if the node failed: then no clean stop is recorded."""
        try:
            if commit is None:
                self.ledger.abandon()
            else:
                self.ledger.drop_staged()
                self.ledger.close(commit)
                self._save_last_run(running=False)
                self.marker.advance()
        finally:
            self._damage_file.close()
            self._last_run.close()
            self.hard_state.close()
            self._identity.close()


def _segment_of(ledger: Ledger, index: int) -> int:
    """Return the start of the segment that holds an entry, or the log's begin if it is unknown."""
    found = ledger.begin.pos
    try:
        for base, first in ledger.segment_begins():
            if first <= index:
                found = base
    except DamagedError:
        return ledger.begin.pos
    return found


def _final(damage: DamagedError, advice: str) -> DamagedError:
    return DamagedError(damage.path, damage.offset, f"{damage.what}. {advice}")

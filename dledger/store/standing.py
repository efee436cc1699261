"""Reasons why a member must not vote after a start, found in the files of its store."""

from pathlib import Path

from ledgermq.dledger.ids import NONE, Standing
from ledgermq.dledger.member_list import standing_after_loss

from .copy_marker import CopyMarker
from .hard_state import HardState
from .identity import StoreIdentity
from .last_run import DamageFile, LastRunFile
from .ledger import Ledger

# From best to worst. LOST means at most a missing tail; an empty store may have held everything.
_RANK = (Standing.MEMBER, Standing.LOST, Standing.EMPTY, Standing.DAMAGED)
_REMEMBERED = {
    Standing.MEMBER: "",
    Standing.EMPTY: "its store is new, and no leader has filled it yet",
    Standing.LOST: "its log may lack entries it had acknowledged, since an earlier start",
    Standing.DAMAGED: "its store was found damaged at an earlier start",
}
Finding = tuple[Standing, str]
COPIED: Finding = Standing.LOST, "its store was copied, and the copy may be older than the original"


def worst_finding(findings: list[Finding]) -> Finding:
    """Return the finding with the worst standing, the first of equal ones."""
    return max(findings, key=lambda f: _RANK.index(f[0]), default=(Standing.MEMBER, ""))


def check_hard_state(
    folder: Path, state: HardState, identity: StoreIdentity, ledger: Ledger
) -> list[Finding]:
    """Return the stored standing. Without term and vote, the store is new, Java's, or damaged."""
    if state.present:
        return [(state.standing, _REMEMBERED[state.standing])]
    if state.damage is not None:
        return [(Standing.DAMAGED, f"term and vote are unknown: {state.damage}")]
    if _is_empty(ledger):
        return [(Standing.EMPTY, _REMEMBERED[Standing.EMPTY])]
    if identity.found:
        return [(Standing.DAMAGED, f"{folder / 'hardstate'} is missing")]
    return []


def check_log(folder: Path, state: HardState, ledger: Ledger) -> list[Finding]:
    """Return damage of the log and of its mark, which records how long the log must be."""
    found: list[Finding] = []
    if ledger.damage is not None:
        found.append((ledger.standing_hint, str(ledger.damage)))
    if ledger.marks.damage is not None:
        found.append((Standing.LOST, str(ledger.marks.damage)))
    elif _is_ours(state) and not ledger.marks.found:
        standing = Standing.DAMAGED if _is_empty(ledger) else Standing.LOST
        found.append((standing, f"{folder / 'mark'} is missing"))
    return found


def check_last_run(
    folder: Path, state: HardState, last_run: LastRunFile, boot_id: str
) -> list[Finding]:
    """Return whether the last run may have lost acknowledged entries at its end."""
    if last_run.damage is not None:
        return [(Standing.LOST, str(last_run.damage))]
    if _is_ours(state) and not last_run.present:
        return [(Standing.LOST, f"{folder / 'life'} is missing")]
    if last_run.may_have_lost_entries(boot_id):
        return [(Standing.LOST, "the machine went down while this node flushed asynchronously")]
    return []


def is_copied(identity: StoreIdentity, file_id: str, marker: CopyMarker) -> bool:
    """Return whether the files are copies; `file_id` is the present one of `mark`."""
    return marker.shows_copy or (bool(identity.file_id) and file_id not in {"", identity.file_id})


def check_noted_damage(noted: DamageFile, identity: StoreIdentity, *, alone: bool) -> list[Finding]:
    """Return damage that the last run recorded, and a damaged identity.

    A node that is alone cannot be repaired by another one, so for it only damage counts that this
    start finds again.
    """
    found: list[Finding] = []
    if noted.text and not alone:
        found.append((Standing.DAMAGED, noted.text))
    if identity.damage is not None:
        found.append((Standing.DAMAGED, str(identity.damage)))
    return found


def check_lists(found: Finding, identity: StoreIdentity, ledger: Ledger) -> Finding:
    """Return the finding, made worse if the lost end of the log had a list of members."""
    lists = [(known.term, known.index) for known in identity.lists if known.is_logged]
    if found[0] is not Standing.LOST or not lists:
        return found
    end = ledger.end_index
    term = ledger.header_of(end).term if end >= ledger.begin.index else ledger.begin.term
    standing = standing_after_loss((term, end), lists)
    more = "" if standing is Standing.LOST else ", and its log has lost a change of members"
    return standing, found[1] + more


def _is_empty(ledger: Ledger) -> bool:
    return ledger.end_index == NONE and not ledger.has_leftovers


def _is_ours(state: HardState) -> bool:
    """Return whether a program that keeps all of these files has opened the store before."""
    return state.present and not state.earlier_form

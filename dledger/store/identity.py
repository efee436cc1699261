"""Which node and group a store belongs to, and the members of the group that the log has listed.

Refuses a second process on a store, and another node's store.
"""

import json
from pathlib import Path
from typing import Any

from ledgermq.base.checksum import crc32
from ledgermq.dledger.disk import Disk, ensure_folder, read_file, replace_file
from ledgermq.dledger.errors import CallerError, DamagedError
from ledgermq.dledger.host import Host
from ledgermq.dledger.member_list import MemberList, from_json, to_json
from ledgermq.dledger.names import NODE_NAMES, Names

from .segments import translated_errors
from .slots import refuse_newer

# Version 1 had no "check". Version 3 has "members", and is written once the log has a list of them.
# Both 2 and 3 may have "stores", the lists with `from_file`, "fileId", "originals" and
# "electionMs".
FORMAT_VERSION = 3
_WITHOUT_MEMBERS = 2
# A copy may be copied again before a list names it.
_MAX_ORIGINALS = 4
_FILE = "identity.json"


class StoreIdentity:
    """The file `identity.json` beside the log, and a lock held while the process runs.

    Attributes:
        store_id: random, created with the store; a wiped or copied store gets a new one.
        originals: the ids that the store had before it was copied, the newest first.
        file_id: the `Disk.file_id` of the store's file `mark` at the last start; "" if unknown.
        election_ms: the longest minimum election timeout on which a lease may rest; 0 if unknown.
        found: the file existed.
        damage: it existed and cannot be read; `store_id` is a new one.
        lists: lists of members whose entries are in the log, or were about to be written, by index.
    """

    def __init__(
        self,
        folder: Path,
        *,
        group: str,
        self_id: str,
        segment_bytes: int,
        data_folder: Path | None = None,
        host: Host | None = None,
        names: Names = NODE_NAMES,
    ) -> None:
        """Lock the store and read the file; `save` creates it.

        Args:
            folder: folder of the store.
            group: name of the node's group.
            self_id: id of the node.
            segment_bytes: size of its log files.
            data_folder: folder of the log files, if not in `folder`; two nodes must not share it.
            host: the real machine unless given.
            names: the owner's words for advice.

        Raises:
            CallerError: another process has locked the store, or another node or a newer program
                created it.
        """
        host = host or Host()
        self._disk: Disk = host.disk
        self._locks: list[int] = []
        self._path = folder / _FILE
        self._wanted = {"group": group, "selfId": self_id, "segmentBytes": segment_bytes}
        self.store_id = self.file_id = ""
        self.election_ms = 0
        self.originals: tuple[str, ...] = ()
        self.lists: tuple[MemberList, ...] = ()
        self.damage: DamagedError | None = None
        try:
            self._lock(folder, names.folder, file="lock")
            if data_folder is not None:
                self._lock(data_folder, names.data_folder)
            with translated_errors(self._path, "read"):
                data = read_file(self._disk, self._path)
            self.found = data is not None
            if data is not None:
                self._check(data, names)
        except BaseException:
            self.close()
            raise
        self.store_id = self.store_id or host.new_id()

    def _lock(self, folder: Path, key: str, *, file: str = "") -> None:
        with translated_errors(folder, "open"):
            ensure_folder(self._disk, folder)
            try:
                self._locks.append(self._disk.lock(folder / file, folder=not file))
            except BlockingIOError as e:
                raise CallerError(
                    f"{folder} is in use by another process. Stop that one, or give this node a"
                    f" {key} of its own"
                ) from e

    def _check(self, data: bytes, names: Names) -> None:
        try:
            found: dict[str, Any] = json.loads(data)
            version, check = int(found["version"]), found.pop("check", None)
            store_id = str(found["storeId"])
        except (ValueError, KeyError, TypeError, AttributeError) as e:
            self.damage = DamagedError(self._path, 0, f"it has another format ({e})")
            return
        refuse_newer(self._path, version, FORMAT_VERSION)
        if version != 1 and check != _sum_of(found):
            self.damage = DamagedError(self._path, 0, "its checksum does not match its values")
            return
        settings = {"group": names.group, "selfId": names.self_id, "segmentBytes": names.file_bytes}
        for key, value in self._wanted.items():
            if found.get(key) != value:
                raise CallerError(
                    f"{self._path}: the store was created with {settings[key]}={found.get(key)},"
                    f" this node is configured with {value}. Correct the configuration or choose"
                    f" another {names.folder}"
                )
        self.store_id, self.file_id = store_id, str(found.get("fileId", ""))
        self.election_ms = int(found.get("electionMs", 0))
        self.originals = tuple(map(str, found.get("originals", ())))
        self.lists = from_json([*found.get("stores", []), *found.get("members", [])])

    def become_copy(self, store_id: str) -> None:
        """Take a new id, so that the group can reject the original; `save` stores it."""
        self.originals = (self.store_id, *self.originals)[:_MAX_ORIGINALS]
        self.store_id = store_id

    def save(self, lists: tuple[MemberList, ...] | None = None) -> None:
        """Write and sync the file, with other lists of members if they are given.

        Raises:
            DiskFullError: no room.
        """
        lists = self.lists if lists is None else lists
        members = tuple(known for known in lists if known.is_logged)
        version = FORMAT_VERSION if members else _WITHOUT_MEMBERS
        values = {"version": version, "storeId": self.store_id, **self._wanted}
        if self.file_id:
            values["fileId"] = self.file_id
        if self.election_ms:
            values["electionMs"] = self.election_ms
        if self.originals:
            values["originals"] = self.originals
        if members:
            values["members"] = to_json(members)
        if stores := tuple(known for known in lists if known.from_file):
            values["stores"] = to_json(stores)
        text = json.dumps({**values, "check": _sum_of(values)}, indent=2)
        with translated_errors(self._path, "write"):
            replace_file(self._disk, self._path, text.encode() + b"\n")
        self.found, self.damage, self.lists = True, None, lists

    def close(self) -> None:
        """Release the locks."""
        while self._locks:
            self._disk.close(self._locks.pop())


def stored_id(folder: Path) -> str:
    """Return the id of a store that may be in use; "" if its file is missing or damaged."""
    try:
        return str(json.loads((folder / _FILE).read_bytes())["storeId"])  # `Disk` opens to write
    except FileNotFoundError, ValueError, KeyError, TypeError:
        return ""


def _sum_of(values: dict[str, Any]) -> int:
    return crc32(json.dumps(values, sort_keys=True).encode())

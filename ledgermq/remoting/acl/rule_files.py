"""Finds plain_acl.yml, reads it again when it has changed, and stores what operators change.

As in RocketMQ 4.9.3, the folder `acl` beside it may have more files. A file with a mistake keeps
the last good rules.
"""

import logging
import os
from collections.abc import Callable, Mapping
from difflib import get_close_matches
from pathlib import Path
from typing import Any, Final

from ledgermq.base.clock import wall_ms
from ledgermq.base.errors import CallerError, why_unreadable
from ledgermq.base.watched_files import WatchedFiles

from .file_accounts import AccountLines, read_account
from .rules import Account, Rules
from .white_addresses import WhiteAddresses
from .yaml_file import read_yaml, write_yaml

log = logging.getLogger(__name__)

FILE: Final = "plain_acl.yml"
_FOLDER: Final = "acl"
_WHITE, _ACCOUNTS, _VERSION = "globalWhiteRemoteAddresses", "accounts", "dataVersion"
# They limit an administrator.
_LIMITS: Final = ("topicPerms", "groupPerms")
_KNOWN_LINES = frozenset(AccountLines.__struct_encode_fields__)


def find_folder(conf: Path | None, home: str | None) -> Path | None:
    """Return the folder with the rules; None: there are none.

    Upstream's place is first: $ROCKETMQ_HOME/conf. Then the folder of the configuration file.

    Raises:
        CallerError: this user may not look into one of them.
    """
    places = [Path(home) / "conf"] if home else []
    places += [conf.parent] if conf else []
    try:
        return next((p.resolve() for p in places if files_in(p)), None)
    except OSError as e:
        raise CallerError(
            f"{e.filename}, where accounts may be, cannot be read:"
            f" {why_unreadable(e, 'Correct ROCKETMQ_HOME')}"
        ) from e


def files_in(folder: Path) -> list[Path]:
    """Return the files with rules in a configuration folder, the main one last, as upstream.

    Hidden ones are skipped: a ConfigMap has its files in a hidden folder, and links to them.
    """
    more = folder / _FOLDER
    found = sorted(
        path
        for path in more.rglob("*")
        if path.suffix in {".yml", ".yaml"}
        and not any(name.startswith(".") for name in path.relative_to(more).parts)
        and path.is_file()
    )
    main = folder / FILE
    return [*found, main] if main.is_file() else found


class RuleFiles:
    """The rules in a folder.

    Attributes:
        rules: those of the last good reading.
    """

    def __init__(self, folder: Path) -> None:
        """Read the files.

        Raises:
            CallerError: a file has a mistake, or there is none.
        """
        self.folder = folder
        self._subfolders: set[Path] = set()
        self._files = WatchedFiles(
            lambda: files_in(folder), "The rules before this change still apply"
        )
        self.rules = self._read()

    @property
    def problem(self) -> str:
        """Why the files cannot be used as they are now; "" if they can."""
        return self._files.problem

    def reload(self) -> bool:
        """Read the files if a change is not in effect; return whether there are new rules."""
        return self._files.reload(self._load)

    def _load(self) -> None:
        # `files_in` skips a folder that it may not list, as if its accounts had been removed.
        for folder in filter(Path.is_dir, self._subfolders):
            os.scandir(folder).close()
        self.rules = self._read()
        log.info("access rules read: %d accounts", len(self.rules.accounts))

    def _read(self, changed: dict[Path, dict[str, Any]] | None = None) -> Rules:
        """Read all files; `changed`: the content that some of them will have."""
        accounts: dict[str, Account] = {}
        white: list[str] = []
        contents = {path: read_yaml(path) for path in files_in(self.folder)} | (changed or {})
        for path, content in contents.items():
            white += _white_of(content, path)
            for lines in _accounts_of(content, path):
                account = _read_account(lines, path)
                name = account.credentials.access_key
                if name in accounts:
                    log.warning(
                        "%s: account %s is in another file or line too; ignored", path, name
                    )
                accounts.setdefault(name, account)
        rules = Rules(accounts, WhiteAddresses(white))
        if not (accounts or white):
            raise CallerError(
                f"{self.folder / FILE}: no account and no white address: no client could connect."
                " Write them as docs/by-hand.md shows"
            )
        self._subfolders = {path.parent for path in contents} - {self.folder}
        return rules

    # --- requests of operators ----------------------------------------------------------------

    def versions(self) -> dict[str, dict[str, int]]:
        """Return the version of each file: its `counter` and `timestamp`, ms since 1970."""
        return {str(path): _version_of(read_yaml(path)) for path in files_in(self.folder)}

    def export(self) -> tuple[list[str], list[dict[str, Any]]]:
        """Return the white addresses and the accounts, without secrets."""
        white: list[str] = []
        accounts: dict[str, dict[str, Any]] = {}
        for path in files_in(self.folder):
            content = read_yaml(path)
            white += _white_of(content, path)
            for lines in _accounts_of(content, path):
                account = _read_account(lines, path)
                known = {k: v for k, v in lines.items() if k in _KNOWN_LINES and v != ""}
                known |= {"secretKey": "******", "admin": account.admin}
                accounts.setdefault(account.credentials.access_key, known)
        return white, list(accounts.values())

    def put_account(self, changes: Mapping[str, Any]) -> None:
        """Create an account or change some lines of it.

        Raises:
            CallerError: the result would be wrong, or the file cannot be written.
        """
        name = changes["accessKey"]

        def change(content: dict[str, Any], path: Path) -> None:
            accounts = _accounts_of(content, path)
            known = next((a for a in accounts if a.get("accessKey") == name), None)
            if known is None:
                known = {}
                accounts.append(known)
            known.update(changes)
            content[_ACCOUNTS] = accounts

        self._change(self._file_of(name), change)

    def delete_account(self, name: str) -> None:
        """Delete an account; an unknown one is not an error. Raises as `put_account`.

        Servers of one machine may share the files, and each gets the request.
        """

        def change(content: dict[str, Any], path: Path) -> None:
            accounts = _accounts_of(content, path)
            content[_ACCOUNTS] = [a for a in accounts if a.get("accessKey") != name]

        self._change(self._file_of(name), change)

    def set_white(self, addresses: list[str], file: str) -> None:
        """Replace the white addresses of a file; "": the main one.

        Raises:
            CallerError: not a file with rules, or an address is wrong.
        """
        path = Path(file) if file else self.folder / FILE
        # A client must not choose what is written.
        if file and path not in files_in(self.folder):
            raise CallerError(f"{file} is no file with rules of this broker: {self._names()}")
        self._change(path, lambda content, _: content.update({_WHITE: addresses}))

    def _names(self) -> str:
        return ", ".join(map(str, files_in(self.folder)))

    def _file_of(self, name: str) -> Path:
        """The file with an account; the main one for a new account."""
        for path in files_in(self.folder):
            if any(a.get("accessKey") == name for a in _accounts_of(read_yaml(path), path)):
                return path
        return self.folder / FILE

    def _change(self, path: Path, change: Callable[[dict[str, Any], Path], None]) -> None:
        content = read_yaml(path) if path.exists() else {}
        change(content, path)
        version = _version_of(content)
        content[_VERSION] = [{"counter": version["counter"] + 1, "timestamp": wall_ms()}]
        for lines in _accounts_of(content, path):
            lines["admin"] = _read_account(lines, path).admin
        rules = self._read({path: content})
        if self.rules.node and not rules.node:
            raise CallerError(
                f"{path}: one account must keep `admin: true`, and neither topicPerms nor"
                " groupPerms: brokers sign their own requests with it. Nothing was changed"
            )
        try:
            write_yaml(path, content)
        except OSError as e:
            raise CallerError(f"{path} cannot be written: {e.strerror}; nothing was changed") from e
        self.rules = rules
        self._files.mark_loaded()


def _white_of(content: Mapping[str, Any], path: Path) -> list[str]:
    white = content.get(_WHITE) or []
    if not isinstance(white, list) or not all(isinstance(text, str) for text in white):
        raise CallerError(f"{path}: {_WHITE}: write one address in each line, after a dash")
    try:
        WhiteAddresses(white)
    except ValueError as e:
        raise CallerError(f"{path}: {_WHITE}: {e}") from e
    return white


def _accounts_of(content: Mapping[str, Any], path: Path) -> list[dict[str, Any]]:
    accounts = content.get(_ACCOUNTS) or []
    if not isinstance(accounts, list) or not all(isinstance(a, dict) for a in accounts):
        raise CallerError(f"{path}: {_ACCOUNTS}: each account begins with `- accessKey: NAME`")
    return accounts


def _read_account(lines: Mapping[str, Any], path: Path) -> Account:
    try:
        account = read_account(lines)
    except ValueError as e:
        raise CallerError(f"{path}: {e}") from e
    name = account.credentials.access_key
    for line in lines.keys() - _KNOWN_LINES:
        if account.may_everything and get_close_matches(line, _LIMITS, n=1, cutoff=0.8):
            raise CallerError(
                f"{path}: account {name}: {line} is no line of an account. Write"
                f" {' or '.join(_LIMITS)}, else this administrator may do everything"
            )
        log.warning("%s: account %s: the line %s has no effect", path, name, line)
    return account


def _version_of(content: Mapping[str, Any]) -> dict[str, int]:
    listed = content.get(_VERSION)
    first = listed[0] if isinstance(listed, list) and listed else {}
    try:
        return {"counter": int(first["counter"]), "timestamp": int(first["timestamp"])}
    except KeyError, TypeError, ValueError:
        return {"counter": 0, "timestamp": 0}

"""Removes what a cluster has left in its folder; other files there stay."""

import fcntl
import shutil
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from ledgermq.local.errors import TrialError

from .file_sizes import record_of
from .layout import NAME_SERVER, Node, nodes_of, proxy, relay, toxiproxy
from .settings import DEPLOYMENTS, Settings


def remove_files(settings: Settings) -> list[Path]:
    """Remove the files of all deployments; return the stores that are kept because Java made them.

    Raises:
        TrialError: a running broker uses one of the stores; nothing was removed.
    """
    nodes = list(_written(settings))
    for node in nodes:
        if _is_locked(node.store):
            raise TrialError(
                f"A broker that was started by hand uses {node.store}. Nothing removed."
            )
    kept = [node.store for node in nodes if _has_java_log(node.store)]
    for node in nodes:
        if node.name == NAME_SERVER:
            (node.store / "kvConfig.json").unlink(missing_ok=True)
            with suppress(OSError):  # other files are there
                node.store.rmdir()
        elif node.store not in kept:
            shutil.rmtree(node.store, ignore_errors=True)
        shutil.rmtree(node.logs, ignore_errors=True)
        node.conf.unlink()
        if node.group:
            record_of(settings, node.group).unlink(missing_ok=True)
    shutil.rmtree(settings.run, ignore_errors=True)
    for folder in (settings.folder / "conf", settings.folder / "logs", settings.folder):
        with suppress(OSError):
            folder.rmdir()
    return kept


def _written(settings: Settings) -> Iterator[Node]:
    """Yield the nodes that a start has given a configuration file."""
    seen: set[str] = set()
    for deployment in DEPLOYMENTS:
        for node in (
            *nodes_of(settings.with_deployment(deployment)),
            proxy(settings),
            relay(settings),
            toxiproxy(settings),
        ):
            if node.name not in seen and node.conf.is_file():
                seen.add(node.name)
                yield node


def _is_locked(store: Path) -> bool:
    """Whether a running broker uses the store."""
    for path in (store / "lock", *store.glob("dledger-*/lock")):
        try:
            with path.open("r+b") as lock:
                fcntl.lockf(lock, fcntl.LOCK_EX | fcntl.LOCK_NB, 1)
        except BlockingIOError:
            return True
        except OSError:
            continue
    return False


def _has_java_log(store: Path) -> bool:
    """Whether only Java's DLedger has written there; a ledgermq broker refuses the store."""
    return any(
        (folder / "currterm").is_file() and not (folder / "identity.json").is_file()
        for folder in store.glob("dledger-*")
    )

"""Tries each operation on the archive's store, for `mqbroker --check` and `mqadmin doctor`."""

import asyncio
import os
import secrets
from collections.abc import Awaitable, Callable

from ledgermq.base.errors import CallerError
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.config.machine import Findings

from .folder_store import UnmarkedError
from .names import group_prefix
from .open_store import open_store
from .store import DeniedError, MissingError, ObjectStore, StoreError

_TIMEOUT_S = 5
# The objects are put in this order, so that a listing shows whether the store sorts them.
_SUFFIXES = "cadb"
_CONTENT = b"ledgermq checks its access with this object. It may be deleted.\n"


def check_archive(config: BrokerConfig, place: str) -> Findings:
    """Check the archive of a broker that need not run; `place` is where its file names it."""
    try:
        problems = asyncio.run(_try_operations(open_store(config), config))
    except CallerError as e:
        problems = [str(e)]
    except UnmarkedError as e:
        if os.access(e.place, os.R_OK | os.W_OK | os.X_OK):
            text = f"{e.place} is no archive yet. If the group has had one, mount it there"
            return Findings([], [f"{place}: {text}"])
        problems = [f"{e.place} is no folder that this user can write. Create or mount it"]
    return Findings([f"{place}: {problem}" for problem in problems], [])


async def access_problem(store: ObjectStore, config: BrokerConfig) -> str:
    """Check the store of a running node; return what fails, else ""."""
    try:
        return "; ".join(await _try_operations(store, config))
    except UnmarkedError as e:
        return f"{e.place}: {e.cause}"


async def _try_operations(store: ObjectStore, config: BrokerConfig) -> list[str]:
    """Put, get, list and delete objects; return each cause of failure with its operations.

    Raises:
        UnmarkedError: the store is a folder that is not marked as an archive.
    """
    folder = f"{group_prefix(config.broker_cluster_name, config.broker_name)}/check/"
    token = secrets.token_hex(8)
    objects = [folder + token + suffix for suffix in _SUFFIXES]
    failed: dict[str, list[str]] = {}

    async def attempt(operation: str, call: Awaitable[object]) -> None:
        try:
            await call
        except MissingError as e:
            if not failed:  # else the put has failed
                failed[e.cause] = [operation]
        except DeniedError as e:
            failed.setdefault(e.cause, []).append(operation)

    async def for_each(call: Callable[[str], Awaitable[None]]) -> None:
        for name in objects:
            await call(name)

    try:
        async with asyncio.timeout(_TIMEOUT_S):
            await attempt("put", for_each(lambda name: store.put(name, _CONTENT)))
            await attempt("get", store.get(objects[0]))
            await attempt("list", store.list(folder, folder + token, len(objects)))
            await attempt("delete", for_each(store.delete))
    except TimeoutError:
        return [f"{store.place}: no response within {_TIMEOUT_S} s"]
    except UnmarkedError:
        raise
    except StoreError as e:
        return [f"{store.place}: {e.cause}"]
    return [f"{store.place}: cannot {', '.join(names)}: {why}" for why, names in failed.items()]

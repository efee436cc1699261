"""A table in docs/internals/testing.md has the real results of the official gRPC clients.

A test runs some rows for all libraries, with groups by key and with lite topics, side by side.
"""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from threading import Barrier

import pytest

from ledgermq import sync
from tests.interop.conftest import unavailable
from tests.interop.grpc_clients import Program
from tests.interop.jvm import JavaMissingError
from tests.interop.old_clients import ClientMissingError
from tests.interop.workers import promises
from tests.interop.workers.cell import BROKER_GROUPS, WAIT_S, BrokenPromiseError, Cell, Site
from tests.interop.workers.libraries import LIBRARIES, Library
from tests.support import wait_until
from tests.support.cluster import ROOT, Cluster
from tests.support.go import GoMissingError

pytestmark = pytest.mark.interop

ROWS: dict[str, list[promises.Row]] = {
    "stuck": [promises.stuck_keys, promises.turns, promises.prefetch, promises.skip_key],
    "order": [promises.order, promises.retries, promises.whole_queues, promises.simple_consumer],
    "names": [promises.own_names, promises.exclusive_names],
    "shutdown": [promises.slow_shutdown, promises.shutdown],
    "crash": [promises.crash],
    "proxy": [promises.killed_proxy],
    "failover": [promises.failover],
}
# Cells that meet at a barrier must all fit.
CELLS_AT_A_TIME = 24


def applies(row: promises.Row, library: Library, *, is_lite: bool) -> bool:
    if not is_lite:
        return row not in ROWS["names"]
    lacks_simple = row is promises.simple_consumer and library.language != "Java"
    return library.has_lite and not (lacks_simple or row is promises.whole_queues)


def documented(row: promises.Row, library: Library, *, is_lite: bool) -> str:
    page = (ROOT / "docs/internals/testing.md").read_text("utf-8")
    lines = page[page.index("| Promise | Java") :].partition("\n\n")[0].splitlines()
    head, *table = ([cell.strip() for cell in line.strip("|").split("|")] for line in lines)
    (cells,) = (cells for cells in table if f"{cells[0]}." == row.__doc__)
    return cells[head.index(str(library))].split()[is_lite]


@pytest.fixture(scope="module")
def programs(tmp_path_factory: pytest.TempPathFactory) -> dict[Library, Program]:
    try:
        return {library: library.program(tmp_path_factory.mktemp("home")) for library in LIBRARIES}
    except (ClientMissingError, GoMissingError, JavaMissingError) as e:
        unavailable(str(e))


@contextmanager
def two_broker_groups(folder: Path, nodes: int) -> Iterator[Cluster]:
    with Cluster(folder / "first", brokers=nodes) as first:
        name = BROKER_GROUPS[1]
        conf = {"brokerName": name, "dLegerGroup": name, "namesrvAddr": first.name_server}
        with Cluster(folder / "second", brokers=1, name_servers=0, extra_conf=conf):
            first.add_proxy()
            wait_until(lambda: 0 in first.broker_ids(name), WAIT_S, "the second leader")
            yield first


def kill_leader(cluster: Cluster) -> None:
    cluster.kill9(wait_until(cluster.leader, WAIT_S, "a leader"))


def kill_proxy(cluster: Cluster) -> None:
    cluster.kill9(cluster.proxies[0])
    cluster.restart(cluster.proxies[0])


def result(row: promises.Row, cell: Cell, name: str) -> str:
    try:
        row(cell)
    except BrokenPromiseError as e:
        print(f"✗ {name}: {e}")
        return "✗"
    except Exception as e:
        print(f"✗ {name} has no result: {e!r:.500}")
        raise
    print(f"✓ {name}")
    return "✓"


@pytest.mark.parametrize("part", ROWS)
def test_rows(programs: dict[Library, Program], tmp_path: Path, part: str) -> None:
    cells = {
        f"{row.__name__}, {library}{', lite' * is_lite}": (row, library, is_lite)
        for row in ROWS[part]
        for library in LIBRARIES
        for is_lite in (False, True)
        if applies(row, library, is_lite=is_lite)
    }
    nodes, fault = (3, kill_leader) if part == "failover" else (1, kill_proxy)
    with two_broker_groups(tmp_path, nodes) as cluster, ExitStack() as stack:
        enter, where = stack.enter_context, cluster.name_server
        clients = enter(sync.Producer("table", where, timeout=30)), enter(sync.Admin(where))
        barriers = [Barrier(len(cells), act, WAIT_S) for act in (None, partial(fault, cluster))]
        sites = {
            one: Site(cluster, *clients, programs[one], tmp_path, *barriers) for one in programs
        }
        workers = {library: enter(site.worker()) for library, site in sites.items()}
        pool, results = enter(ThreadPoolExecutor(CELLS_AT_A_TIME)), {}
        for name, (row, library, is_lite) in cells.items():
            cell = Cell(sites[library], workers[library], is_lite=is_lite)
            results[name] = pool.submit(result, row, cell, name)
    assert {name: future.result() for name, future in results.items()} == {
        name: documented(row, library, is_lite=is_lite)
        for name, (row, library, is_lite) in cells.items()
    }

"""The real toxiproxy server, which Go builds once; also for links outside a local cluster."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from ledgermq.local.machine.ports import has_listener
from ledgermq.local.toxiproxy.api import HOST, Api, Link
from ledgermq.local.toxiproxy.program import MODULE, QUIET, SERVER, VERSION, command_line
from ledgermq.tooling import processes
from tests.support import go, wait_until
from tests.support.ports import reserve_port


def toxiproxy() -> Path:
    return go.install(MODULE, VERSION, "server")


def path_with_toxiproxy(folder: Path) -> str:
    """Return a PATH on which the server has its usual name."""
    (folder / SERVER).symlink_to(toxiproxy())
    return f"{folder}{os.pathsep}{os.environ['PATH']}"


@contextmanager
def running_toxiproxy(folder: Path) -> Iterator[Api]:
    """Run a server without proxies while the block runs."""
    folder.mkdir(parents=True, exist_ok=True)
    api, config = Api(reserve_port()), folder / "toxiproxy.json"
    config.write_text("[]")
    command = command_line(toxiproxy(), api, config)
    log, pid_file = config.with_suffix(".log"), config.with_suffix(".pid")
    pid = processes.start(command, log, pid_file, os.environ | QUIET)
    try:
        wait_until(lambda: has_listener(HOST, api.port), 20, "toxiproxy")
        yield api
    finally:
        processes.kill_all({"toxiproxy": pid})


def new_link(api: Api, name: str, listen: str, upstream: str) -> Link:
    link = Link(api, name, listen, upstream)
    link.create()
    return link

"""A PostgreSQL server of one test, on a free loopback port."""

import os
import shutil
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support import wait_until
from tests.support.ports import reserve_port

# Debian keeps the server's programs off the PATH.
PG_CTL = shutil.which("pg_ctl") or str(
    max(Path("/usr/lib/postgresql").glob("*/bin/pg_ctl"), default="pg_ctl")
)
PGBOUNCER = shutil.which("pgbouncer") or "/usr/sbin/pgbouncer"
# The server refuses to run as root.
_USER = "nobody" if os.geteuid() == 0 else None


class Postgres:
    """Starts and stops the server; `variables` lead clients to it."""

    def __init__(self, folder: str) -> None:
        self._folder = folder
        self.variables = {"PGHOST": "127.0.0.1", "PGPORT": str(reserve_port()), "PGUSER": "test"}

    def control(self, *words: str, check: bool = True) -> None:
        command = [PG_CTL, "--silent", "-D", f"{self._folder}/data", *words]
        subprocess.run(command, cwd=self._folder, user=_USER, check=check, timeout=90)

    def start(self) -> None:
        options = f"-h 127.0.0.1 -p {self.variables['PGPORT']} -k ''"
        self.control("start", "-l", "log", "-o", options)

    def crash(self, *, check: bool = True) -> None:
        self.control("stop", "-m", "immediate", check=check)


@contextmanager
def postgres() -> Iterator[Postgres]:
    """Run an empty server during the block."""
    with tempfile.TemporaryDirectory(prefix="ledgermq-postgres-") as folder:
        if _USER:
            shutil.chown(folder, _USER)
        server = Postgres(folder)
        server.control("init", "-o", "-U test -A trust -E UTF8 --no-locale --no-sync")
        try:
            server.start()
            yield server
        finally:
            server.crash(check=False)


@contextmanager
def pgbouncer(server: Postgres) -> Iterator[str]:
    """Pool the transactions of a server during the block; yield the pool's port."""

    def is_listening() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    port, folder = reserve_port(), Path(server._folder)
    (folder / "users").write_text('"test" ""\n')
    (folder / "pool.ini").write_text(
        f"[databases]\n* = host=127.0.0.1 port={server.variables['PGPORT']}\n[pgbouncer]\n"
        f"listen_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\nauth_type = trust\n"
        "auth_file = users\npool_mode = transaction\n"
    )
    with subprocess.Popen([PGBOUNCER, "pool.ini"], cwd=folder, user=_USER) as process:
        try:
            wait_until(is_listening)
            yield str(port)
        finally:
            process.kill()

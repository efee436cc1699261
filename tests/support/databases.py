"""The outbox's four databases, each as a server of one test on a free loopback port."""

import os
import shutil
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
import sqlalchemy as sa

from tests.support import wait_until
from tests.support.ports import reserve_port
from tests.support.postgres import postgres

KINDS = "sqlite", "postgresql", "mariadb", "mysql"
_MYSQL_HOME = Path(__file__).parents[2] / "build" / "mysql"
_MARIADB = "/usr/sbin/mariadbd"


def _install(program: str | Path, *commands: list[str]) -> None:
    """Install a missing server. Without its installer the test is skipped, except in CI."""
    if Path(program).exists():
        return
    installer = commands[0][0]
    if not shutil.which(installer) or (installer == "apt-get" and os.geteuid() != 0):
        stop = pytest.fail if os.environ.get("CI") == "true" else pytest.skip
        stop(f"needs {program}: {' '.join(commands[-1])}")
    for command in commands:
        env = os.environ | {"DEBIAN_FRONTEND": "noninteractive"}
        subprocess.run(command, env=env, check=True, timeout=280)


class _MySql:
    """A server of MariaDB, from Debian, or of MySQL, from conda-forge."""

    def __init__(self, kind: str, folder: str) -> None:
        self.port = reserve_port()
        self._process: subprocess.Popen[bytes] | None = None
        common = [
            "--no-defaults",
            f"--datadir={folder}/data",
            *["--user=root"] * (not os.geteuid()),
        ]
        if kind == "mariadb":
            # These packages start no service.
            packages = "--no-install-recommends", "mariadb-server-core", "mariadb-client-core"
            _install(
                _MARIADB, ["apt-get", "update", "-qq"], ["apt-get", "install", "-yqq", *packages]
            )
            self._command = [_MARIADB, *common]
            first = ["mariadb-install-db", *common, "--auth-root-authentication-method=normal"]
        else:
            create = ["micromamba", "create", "-qy", "-p", str(_MYSQL_HOME), "-c", "conda-forge"]
            _install(program := _MYSQL_HOME / "bin" / "mysqld", [*create, "mysql-server"])
            self._command = [str(program), *common, "--mysqlx=OFF"]
            first = [*self._command, "--initialize-insecure"]
        subprocess.run(first, check=True, capture_output=True, timeout=200)
        Path(folder, "init.sql").write_text("CREATE DATABASE IF NOT EXISTS shop;\n")
        self._command += [f"--socket={folder}/s", f"--init-file={folder}/init.sql"]
        self._command += ["--bind-address=127.0.0.1", f"--port={self.port}"]
        self._command += [f"--log-error={folder}/log"]

    def start(self) -> None:
        self._process = subprocess.Popen(self._command)

    def crash(self) -> None:
        if self._process:
            self._process.kill()
            self._process.wait()


@dataclass
class Database:
    """An empty database. `crash` and `start` do nothing for SQLite."""

    kind: str
    url: str
    engine: sa.Engine
    crash: Callable[[], None]
    _start: Callable[[], None]

    def start(self) -> None:
        self._start()
        wait_until(self._responds, 120, "the database")

    def _responds(self) -> bool:
        try:
            return self.rows("SELECT 1") == [(1,)]
        except sa.exc.OperationalError:
            return False

    def rows(self, sql: str) -> list[tuple[Any, ...]]:
        """Run a statement in a transaction of its own."""
        with self.engine.begin() as db:
            result = db.execute(sa.text(sql))
            return [*map(tuple, result)] if result.returns_rows else []

    def waiting(self) -> int:
        """Return the number of rows in the outbox."""
        return int(self.rows("SELECT count(*) FROM ledgermq_outbox")[0][0])


@contextmanager
def database(kind: str) -> Iterator[Database]:
    """Run an empty database during the block."""
    with ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="ledgermq-database-"))
        url, crash, start = f"sqlite:///{folder}/shop.db", lambda: None, lambda: None
        if kind == "postgresql":
            server = stack.enter_context(postgres())
            url = f"postgresql+psycopg://test@127.0.0.1:{server.variables['PGPORT']}/postgres"
            crash, start = server.crash, server.start
        elif kind != "sqlite":
            mysql = _MySql(kind, folder)
            url = f"{kind}+pymysql://root@127.0.0.1:{mysql.port}/shop"
            crash, start = mysql.crash, mysql.start
            stack.callback(crash)
        found = Database(kind, url, sa.create_engine(url, pool_pre_ping=True), crash, start)
        stack.callback(found.engine.dispose)
        if kind != "postgresql":
            found.start()
        yield found

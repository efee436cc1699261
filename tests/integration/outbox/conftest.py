"""A test with `db` runs on SQLite in the quick tests, on PostgreSQL in `smoke`, and in a job."""

from collections.abc import Callable

import pytest
import sqlalchemy as sa

from ledgermq import outbox_tables, sync
from ledgermq.client.outbox import metric
from ledgermq.client.outbox.sql import watch
from tests.support.brokers import Brokers, pull_all
from tests.support.databases import database

_SERVER = pytest.mark.slow, pytest.mark.timeout(600)
_SERVERS = [
    pytest.param("postgresql", marks=[*_SERVER, pytest.mark.postgres, pytest.mark.smoke]),
    pytest.param("mariadb", marks=_SERVER),
    pytest.param("mysql", marks=_SERVER),
]
# For tests with several open transactions, which SQLite does not allow.
on_servers = pytest.mark.parametrize("server", _SERVERS, indirect=True)
TABLES = sa.MetaData()
outbox_tables(TABLES)


@pytest.fixture(scope="session", params=[*_SERVERS, "sqlite"])
def server(request):
    with database(request.param) as found:
        yield found


def _with_new_tables(found):
    old = sa.MetaData()
    old.reflect(found.engine)
    old.drop_all(found.engine)
    TABLES.create_all(found.engine)
    return found


@pytest.fixture
def db(server):
    return _with_new_tables(server)


@pytest.fixture
def sqlite():
    with database("sqlite") as found:
        yield _with_new_tables(found)


@pytest.fixture(autouse=True)
def new_process():
    """Forget the looks and warnings of earlier tests."""
    yield
    watch.wait_for_looks()
    for table in watch._next_ms, watch._looks, watch._once.logged_ms, metric._ages:
        table.clear()


class Group(Brokers):
    names: str

    async def messages(self, topic="T", queues=1):
        return [m for queue in range(queues) for m in await pull_all(self, topic, queue)]

    async def bodies(self, topic="T", queues=1):
        return [message.body.decode() for message in await self.messages(topic, queues)]


@pytest.fixture
async def group(tmp_path, request):
    """A broker with the topic T, which has one queue."""
    max_bytes = getattr(request, "param", 65536)
    more = {"auto_create_topic_enable": False, "max_message_size": max_bytes}
    async with Group(tmp_path, name_servers=1, **more) as found:
        await found.create_topic("T")
        found.names = f"127.0.0.1:{found.name_servers[0].port}"
        yield found


def committed(db, work: Callable[[sync.Outbox, sa.Connection], object]):
    with db.engine.begin() as connection:
        return work(sync.Outbox(), connection)


def send(db, *bodies, topic="T", **parts):
    """Commit messages in one transaction; return their ids."""
    return committed(db, lambda box, c: [box.send(c, topic, body, **parts) for body in bodies])

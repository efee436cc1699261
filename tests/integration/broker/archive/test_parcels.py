"""Unread messages are carried where the archive lacks their file, and both serve one queue."""

from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from ledgermq.broker.archive.archived_log import ArchivedLog
from ledgermq.broker.archive.generations import ArchiveReader
from ledgermq.broker.archive.past_state import last_index, state_at
from ledgermq.broker.archive.past_topic import PastTopic, Reach
from ledgermq.broker.store_tools.archive_restore import restore_from_archive
from ledgermq.broker.store_tools.export_store import write_java_store
from ledgermq.dledger.errors import CallerError
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from ledgermq.remoting.names import PARCEL_TOPIC
from tests.integration.broker.archive.old_messages import Archived, archived
from tests.integration.broker.store_tools.test_export_store import bodies, java_queues, tables
from tests.integration.broker.store_tools.test_parcels import BODIES, backlog, carry, served
from tests.support import until
from tests.support.archives import ARCHIVED, uploaded, using
from tests.support.parcels import CARRYING, send_filler, small_disks

pytestmark = pytest.mark.thorough

YOUNG = CARRYING | {"file_reserved_hours": 72}


@pytest.fixture(autouse=True)
def disks() -> Iterator[dict[str, int]]:
    with small_disks() as sizes:
        yield sizes


async def send(group: Archived, some: list[bytes]) -> None:
    for body in some:
        await group.send("T", body)


async def archive_all(group: Archived) -> None:
    """Let all present files go, none of them before the archive has it."""
    leader = await group.leader()
    end_pos = leader.engine.end_pos
    while leader.engine.begin_pos < end_pos:
        await uploaded(group)
        await send_filler(partial(group.ask, leader), leader)
    await uploaded(group)


async def restored_topic(group: Archived, topic: str = "T") -> list[bytes]:
    """Return what `restoreTopic` would send to queue 0."""
    log = await ArchivedLog.open(ArchiveReader(group.store), (await uploaded(group)).generation)
    past = PastTopic(await state_at(log, last_index(log)), topic)
    await past.find_messages(Reach(0, lambda _hours: 0))
    assert not past.left_out
    middle = past.queues[0].stop // 2
    one = (await past.at({0: middle}))[0].body
    found = [m.body async for some in past.messages(past.queues) for m in some.get(0, ())]
    assert found[middle] == one
    return found


async def test_archived_messages_are_not_carried(tmp_path: Path) -> None:
    async with archived(tmp_path, **YOUNG) as group:
        await backlog(group)
        await archive_all(group)
        assert not (await group.leader()).metadata.has_parcels
        assert await served(group) == BODIES


async def test_parcels_fill_the_gap_of_an_archive_that_was_away(tmp_path: Path) -> None:
    async with archived(tmp_path / "old", **YOUNG) as group:
        leader = await group.leader()
        await backlog(group, count=30)
        await archive_all(group)
        group.store.is_down = True
        await send(group, BODIES[30:60])
        await carry(group)
        assert leader.metadata.has_parcels
        assert await served(group, offset=30) == BODIES[30:60]
        group.store.is_down = False
        pos = leader.engine.parcels.catalog.pieces(("T", 0))[0].parcel.pos
        await send(group, BODIES[60:90])
        await archive_all(group)
        await archive_all(group)
        await send(group, BODIES[90:])
        assert await served(group) == BODIES

        view = request(RequestCode.VIEW_MESSAGE_BY_ID, {"offset": str(pos)})
        assert "no message begins" in ((await group.ask(leader, view)).remark or "")
        assert await restored_topic(group) == BODIES
        with pytest.raises(CallerError, match="holds the messages of other topics"):
            await restored_topic(group, PARCEL_TOPIC)

        sweeper = leader.replica.sweeper
        assert sweeper is not None
        sweeper.run_soon()
        await until(lambda: sweeper.sweeps or sweeper.problem, what="a sweep")
        assert (sweeper.problem, await served(group)) == ("", BODIES)
        generation = (await uploaded(group)).generation
        await group.stop()

    # Only the archive has the messages 0 to 29 and 60 to 89, and Java has no holes.
    write_java_store([group.config("n0")], tmp_path / "java", print)
    queue = bodies(java_queues(tmp_path / "java")["T", 0])
    assert queue == [*enumerate(BODIES[30:60] + BODIES[90:], 60)]
    assert tables(tmp_path / "java")["consumerOffset"]["offsetTable"]["T@CG"] == {"0": 60}

    new = Archived(tmp_path / "new", group.store, **YOUNG)
    await restore_from_archive(new.config("n0"), ArchiveReader(group.store), generation, None)
    with using(group.store):
        async with new:
            assert await served(new) == BODIES


async def test_an_archive_that_is_turned_on_later_hides_no_parcel(tmp_path: Path) -> None:
    async with archived(tmp_path, **YOUNG, tiered_store_file_path=None) as group:
        await backlog(group, count=50)
        await carry(group)
        await group.restart_with(tiered_store_file_path=ARCHIVED["tiered_store_file_path"])
        assert await served(group) == BODIES[:50]
        await send(group, BODIES[50:])
        await archive_all(group)
        await archive_all(group)
        assert await served(group) == await restored_topic(group) == BODIES

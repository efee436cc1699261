"""The pieces of a stopped topic follow its unread bytes, and not the number of carries."""

import pytest

from ledgermq.base.clock import wall_ms
from ledgermq.broker.retention.cleaning import carrier
from ledgermq.broker.retention.room.free_room import Room
from ledgermq.broker.retention.room.holds import Scope
from tests.support import until
from tests.support.requests import send_request, topic_request

from .removals import FILE_BYTES, Broker, ask, end_file, leader_of, remove_files
from .test_carried import broker, numbers, pull, send  # noqa: F401


@pytest.fixture
def node(broker: Broker, monkeypatch: pytest.MonkeyPatch) -> Broker:  # noqa: F811
    """Its parcels are large beside its messages, as with the default size of files."""
    monkeypatch.setattr(carrier, "parcel_bytes", lambda _: FILE_BYTES // 2)
    return broker


async def pieces(node: Broker) -> list[range]:
    parcels = (await leader_of(node)).engine.parcels
    await parcels.catalog.scan()
    return [range(piece.start, piece.stop) for piece in parcels.carried(("T", 0))]


@pytest.mark.parametrize("backlog_bytes", [0, 10_000])
async def test_the_messages_of_many_files_form_few_pieces(node: Broker, backlog_bytes: int) -> None:
    await ask(node, topic_request("Backlog", 1))
    for n in range(8):
        await send(node, range(n, n + 1))
        await ask(node, send_request("Backlog", bytes(backlog_bytes)))
        await end_file(node)
    await remove_files(node)
    assert len(await pieces(node)) <= 3
    assert numbers(await pull(node)) == list(range(8))


async def test_the_windows_of_a_file_form_one_piece(node: Broker, monkeypatch) -> None:
    monkeypatch.setattr(carrier, "_WINDOW_BYTES", 500)
    for n in range(8):
        await send(node, range(n, n + 1))
        await ask(node, send_request("T", b"other", queue_id=1))
    await remove_files(node)
    assert await pieces(node) == [range(8)]


async def test_the_pieces_of_0_10_0_are_joined_without_new_messages(
    node: Broker, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as earlier:
        earlier.setattr(carrier, "_JOINING_SHARE", 0)
        for n in range(4):
            await send(node, range(n, n + 1))
            await end_file(node)
        await remove_files(node)
    assert len(await pieces(node)) == 4
    app = await leader_of(node)
    oldest = next(app.engine.parcels.carried(("T", 0)))
    carrying = app.engine._retention.carrier
    await carrying.carry(await carrying.plan(await app._find_unread(Scope()), oldest.pos + 1))
    assert await pieces(node) == [range(4)]
    assert numbers(await pull(node)) == list(range(4))


async def test_joining_leaves_the_room_of_the_necessary_copies(node: Broker, monkeypatch) -> None:
    await send(node, range(1))
    await remove_files(node)
    await send(node, range(1, 2))
    app = await leader_of(node)
    carrying, unread = app.engine._retention.carrier, await app._find_unread(Scope())
    await carrying.carry(await carrying.plan(unread._replace(firsts={("T", 0): 1}), 1 << 40))
    pos = next(app.engine.parcels.carried(("T", 0))).pos + 1
    joined = await carrying.plan(unread, pos)
    monkeypatch.setattr(Room, "for_copies", lambda *_: joined.size)
    alone = await carrying.plan(unread, pos)
    assert [len(plan.pieces["T", 0]) for plan in (joined, alone)] == [2, 1]


async def test_an_old_message_is_not_held_for_the_young_ones_in_its_piece(node: Broker) -> None:
    await send(node, range(3))
    old_ms = wall_ms()
    await until(lambda: wall_ms() > old_ms, what="the next millisecond")
    await send(node, range(3, 5))
    await remove_files(node)
    assert await pieces(node) == [range(5)]
    unread = await (await leader_of(node))._find_unread(Scope(old_ms=old_ms))
    assert unread.firsts == {("T", 0): 3}

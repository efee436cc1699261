"""The installations to which `apply --rollback` returns."""

import pytest

from ledgermq.base.release import OLDEST_PEER_VERSION
from ledgermq.deploy.apply import on_machine
from ledgermq.deploy.apply.installer import Installation, Shelf
from ledgermq.deploy.apply.rollback import earlier_installations
from ledgermq.tooling.errors import CommandError
from tests.unit.deploy.test_installer import installed

NEW, OLD, OLDER = (
    Installation(f"/opt/{build}", OLDEST_PEER_VERSION, build, True, [], "python")
    for build in ("new", "old", "older")
)


def shelves(*pairs: tuple) -> dict[str, Shelf]:
    return {f"h{n}": Shelf(*pair, [NEW], True, "") for n, pair in enumerate(pairs)}


def test_a_repeated_rollback_goes_no_further():
    for first in (NEW, OLD), (OLD, OLDER):
        found = earlier_installations(shelves(first, (OLD, OLDER)), "new")
        assert found == {"h0": OLD, "h1": OLD}


@pytest.mark.parametrize(
    ("second", "told"),
    [
        ((NEW, None), "h1 has no installation of an earlier"),
        ((None, None), "h1 has no installation of an earlier"),
        ((NEW, NEW), "h1 has no installation of an earlier"),
        ((NEW, OLDER), "other code than h0"),
        ((NEW, OLD._replace(runs=False)), "cannot start the Python"),
        ((NEW, OLD._replace(version="0.1.0")), "the other members refuse"),
    ],
)
def test_all_machines_need_the_same_earlier_release(second, told):
    with pytest.raises(CommandError, match=told):
        earlier_installations(shelves((NEW, OLD), second), "new")


def test_only_the_release_that_is_left_rolls_back():
    with pytest.raises(CommandError, match="No machine has this ledgermq"):
        earlier_installations(shelves((NEW, OLD)), "another")


def test_an_added_extra_keeps_the_way_back(tmp_path, monkeypatch):
    old, first, second = (installed(tmp_path / name) for name in ("old", "first", "second"))
    (package := old / "lib/python3.15/site-packages/ledgermq").mkdir()
    (package / "__init__.py").touch()
    (first / "previous").symlink_to(old)
    monkeypatch.setattr(on_machine, "_OWN", second)
    assert on_machine._before_this_release(first) == on_machine._before_this_release(old) == old

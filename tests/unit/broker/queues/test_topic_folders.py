"""Topics whose names differ only in case have their own queues on each file system."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import pytest

from ledgermq.broker.queues.queue_table import ConsumeQueues, QueueRow
from ledgermq.broker.queues.topic_folders import TopicFolders, hashed_name
from ledgermq.dledger.disk import OsDisk


class CaselessDisk:
    """Names below a folder keep their case, but match in any case."""

    def __init__(self, root: Path) -> None:
        self._root, self._disk = root, OsDisk()

    def __getattr__(self, name: str) -> Any:
        call = getattr(self._disk, name)
        return lambda first, *rest, **options: call(self._real(first), *rest, **options)

    def _real(self, path: object) -> object:
        if not isinstance(path, Path) or self._root not in path.parents:
            return path
        name, *rest = path.relative_to(self._root).parts
        known = {each.lower(): each for each in self._disk.names(self._root)}
        return Path(self._root, known.get(name.lower(), name), *rest)


@contextmanager
def opened(folder: Path, *topics: str) -> Iterator[ConsumeQueues]:
    """The queues after a start; each of these topics has had one message."""
    disk: Any = CaselessDisk(folder)
    with ThreadPoolExecutor(1) as pool, closing(ConsumeQueues(folder, 200, disk, pool)) as queues:
        queues.restore(QueueRow(topic, 0, 0, 1) for topic in topics)
        yield queues


def write(folder: Path, positions: dict[str, int]) -> None:
    with opened(folder) as queues:
        for topic, position in positions.items():
            queues.append(queues.get(topic, 0), position, 100, 0)
        queues.flush(9)


@pytest.mark.parametrize("deleted", ["%DLQ%Ab", "%DLQ%ab", "%DLQ%aB"])
async def test_queues_stay_apart_across_starts_and_deletions(tmp_path: Path, deleted: str) -> None:
    positions = {"%DLQ%Ab": 100, "%DLQ%ab": 200, "%DLQ%AB": 300}
    write(tmp_path, positions)
    with opened(tmp_path, *reversed(positions)) as queues:
        queues.detach(deleted)
        await queues.remove_topic(deleted)
    positions.pop(deleted, None)
    with opened(tmp_path, *positions) as queues:
        await queues.remove_unknown(set(positions))
        assert {t: queues.get(t, 0).read(0, 1)[0].physical_offset for t in positions} == positions
    assert len(OsDisk().names(tmp_path)) == len(positions)


async def test_a_folder_that_two_topics_have_shared_is_rebuilt(tmp_path: Path) -> None:
    write(tmp_path, {"Orders": 100})
    with opened(tmp_path, "orders", "Orders") as queues:
        assert "is missing" in str(await queues.find_problem(0, 1000))


def test_other_file_systems_keep_the_names(tmp_path: Path) -> None:
    (tmp_path / "Orders").mkdir()
    if (tmp_path / "orders").exists():
        pytest.skip("this file system ignores case")
    (tmp_path / hashed_name("ORDERS")).mkdir()  # the store is a copy from a Mac
    names = map(TopicFolders(tmp_path, OsDisk()).reserve, ("orders", "Orders", "ORDERS"))
    assert list(names) == ["orders", "Orders", hashed_name("ORDERS")]

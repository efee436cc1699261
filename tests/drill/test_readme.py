"""The README and the pages on how to use ledgermq, typed by a reader with a fresh copy.

Each page is typed from its first block to its last; `console` blocks are left out.
"""

import re

import pytest

from ledgermq import __version__
from tests.drill.fast_try import ROOT
from tests.drill.reader import Reader
from tests.support import wait_until
from tests.support.toxiproxy import toxiproxy
from tests.unit.docs.blocks import blocks_of, outputs_of

pytestmark = pytest.mark.slow

GROUP_ROW = re.compile(r"^RaftCluster +RaftNode00 +(\d) ", re.MULTILINE)
WORD = re.compile(r"[A-Za-z_]{3,}")


def read(reader: Reader, page: str) -> dict[str, str]:
    """What each block of a page printed, by its text or the name of its file."""
    shown: dict[str, str] = {}
    for block in blocks_of(ROOT / page):
        if block.language == "python":
            if not block.file_name.startswith("test_"):  # pytest runs these
                shown[block.file_name] = reader.run(block, page)
            continue
        shown[block.text] = reader.type(block, page)
    wait_until(lambda: not reader.own_processes(), 20, "the end of everything")
    return shown


def output_of(shown: dict[str, str], command: str) -> str:
    """The output of the block with that command."""
    (found,) = [printed for text, printed in shown.items() if command in text]
    return found


def check_outputs(reader: Reader, page: str, shown: dict[str, str]) -> int:
    """Check that the commands printed each word of the page's outputs; return their number.

    Numbers, the order of lines and the borders of tables differ between runs and terminals.
    """
    outputs = outputs_of(ROOT / page)
    for block in blocks_of(ROOT / page):
        if block.line in outputs:
            printed = shown[block.file_name if block.language == "python" else block.text]
            printed = printed.replace(reader.env["STORE_ROOT"], "/home/you/rmqstore")
            missing = set(WORD.findall(outputs[block.line])) - set(WORD.findall(printed))
            assert not missing, f"{page}:{block.line}: {printed}"
    return len(outputs)


@pytest.mark.parametrize("page", ["README.md", "README.zh.md"])
def test_readme(reader: Reader, page: str) -> None:
    (reader.folder / "bin" / "toxiproxy-server").symlink_to(toxiproxy())
    shown = read(reader, page)
    assert check_outputs(reader, page, shown) == 1
    assert shown["hello.py"] == "b'order 1'\n"
    commands = output_of(shown, "mqadmin clusterList")
    assert len(GROUP_ROW.findall(commands)) == 3
    assert "SEND_OK" in commands
    assert "Killed n" in commands
    assert "BODY: Hello RocketMQ" in commands


def test_drills(reader: Reader) -> None:
    (reader.folder / "bin" / "toxiproxy-server").symlink_to(toxiproxy())
    page = "docs/drills.md"
    assert check_outputs(reader, page, read(reader, page)) == 3
    # The example is a test of its own.
    [example] = [block.text for block in blocks_of(ROOT / page) if block.language == "python"]
    tested = (ROOT / "tests/chaos/test_network_faults.py").read_text()
    assert example.partition("\ndef ")[2] == tested.partition("\ndef ")[2]


@pytest.mark.timeout(600)
def test_installation_and_quick_start(reader: Reader) -> None:
    (reader.root / ".venv").unlink()  # The page creates its own.
    shown = read(reader, "docs/installation.md")
    assert output_of(shown, "--version").startswith(f"ledgermq {__version__}, pure Python")
    page = "docs/quickstart.md"
    shown = read(reader, page)
    assert check_outputs(reader, page, shown) == len(blocks_of(ROOT / page))
    printed = shown["first_orders.py"].splitlines()
    assert [line.startswith("SendResult") for line in printed] == [True] * 3 + [False] * 3
    assert sorted(printed[3:]) == ["order 1", "order 2", "order 3"]
    assert "| Failed: 0 |" in output_of(shown, "ledgermq kill-leader")


@pytest.mark.timeout(600)
def test_scale_out_and_in(reader: Reader) -> None:
    page, shown = "docs/scale.md", {}
    reader.install()
    blocks = blocks_of(ROOT / page)
    [steps] = [block for block in blocks if block.text.startswith("# steps.py")]
    for block in blocks:
        run = reader.run if block.language == "python" else reader.type
        shown[block.text] = run(block, page)
        if "spreadTopic" in block.text:
            reader.run(steps, page)  # as the text says
    assert "RaftNode00 (8 queues), RaftNode01 (8 queues)" in output_of(shown, "spreadTopic")
    assert output_of(shown, "# check.py") == "20 of 20 keys in order\n"
    assert "The nodes of RaftNode00 may stop now" in output_of(shown, "retireGroup")

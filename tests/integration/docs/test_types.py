"""pyright, the type checker of VS Code, accepts what the pages and the examples show."""

from pathlib import Path

import pytest

from tests.support.pyright import pyright_errors
from tests.unit.docs.blocks import blocks_of

ROOT = Path(__file__).parents[3]
PAGES = [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))]
# Beside them, a forgotten `await`.
MISTAKE = """
from ledgermq import MessageExt

async def handle(message: MessageExt) -> None:
    message.ack()
    message.reply(b"done")
"""
# It marks the lines of typed_program.py that a type checker must report.
IGNORE = "# type: ignore"


@pytest.mark.thorough
def test_pyright_accepts_the_examples(tmp_path: Path) -> None:
    pytest.importorskip("basedpyright", reason="pyright has no package for this platform")
    for page in PAGES:
        for block in blocks_of(page):
            is_program = block.language == "python" and block.text.startswith("# ")
            # Celery has no annotations, and pyright guesses wrong ones.
            if is_program and "import Celery" not in block.text:
                # The other programs of its page import scenario.py.
                prefix = "" if block.file_name == "scenario.py" else f"{page.stem}_"
                (tmp_path / f"{prefix}{block.file_name}").write_text(block.text)
    released = ROOT / "tests/unit/client/released_program.py"
    for program in (released, *(ROOT / "examples").glob("*.py")):
        (tmp_path / program.name).write_text(program.read_text())
    (tmp_path / "mistake.py").write_text(MISTAKE)
    typed = (ROOT / "tests/unit/client/typed_program.py").read_text()
    (tmp_path / "typed.py").write_text(typed.replace(IGNORE, "#"))
    expected = {("mistake.py", 4), ("mistake.py", 5)}
    expected |= {("typed.py", n) for n, line in enumerate(typed.splitlines()) if IGNORE in line}
    found = pyright_errors(tmp_path)
    assert [mistake for mistake in found if mistake[:2] not in expected] == []
    assert {mistake[:2] for mistake in found} == expected

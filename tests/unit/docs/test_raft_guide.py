"""tests/drill/test_wheel.py runs the guide's programs; the example must be the same program."""

import re
from pathlib import Path

from .blocks import blocks_of

ROOT = Path(__file__).resolve().parents[3]


def test_guide_shows_the_example_without_its_docstrings():
    def code_of(text):
        return re.findall(r'(?m)^(?! *"""|#).+', text)

    shown = blocks_of(ROOT / "docs" / "raft.md")[0]
    assert code_of(shown.text) == code_of((ROOT / "examples" / shown.file_name).read_text())

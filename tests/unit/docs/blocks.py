"""The blocks of a page that a reader types or runs."""

import re
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

_BLOCK = re.compile(r"^```(sh|python)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
_ANY_BLOCK = re.compile(r"^```(\w*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
_FILE_NAME = re.compile(r"# (\w+\.py)\n")


class Block(NamedTuple):
    """One block: its language, its text, and the line of the page where it begins."""

    language: str
    text: str
    line: int

    @property
    def file_name(self) -> str:
        """The name that a Python block gives itself in its first line."""
        found = _FILE_NAME.match(self.text)
        assert found, f"line {self.line}: a Python block begins with '# name.py'"
        return found[1]


def blocks_of(page: Path, start: str = "", end: str = "") -> list[Block]:
    """The shell and Python blocks in their order, from the heading `start` to the heading `end`."""
    text = page.read_text("utf-8")
    first = text.index(f"\n{start}\n") if start else 0
    found = _BLOCK.finditer(text, first, text.index(f"\n{end}\n") if end else len(text))
    return [Block(m[1], m[2], text.count("\n", 0, m.start()) + 2) for m in found]


def console_block(page: Path, word: str) -> str:
    """The only `console` block with this text; a test must adapt it before it can run."""
    blocks = _ANY_BLOCK.findall(page.read_text("utf-8"))
    [found] = [text for language, text in blocks if language == "console" and word in text]
    return str(found)


def with_difference(page: Path, program: str) -> str:
    """A program after the change that the page's only `diff` block shows."""
    [diff] = [text for kind, text in _ANY_BLOCK.findall(page.read_text("utf-8")) if kind == "diff"]
    lines = diff.splitlines(keepends=True)
    old, new = ("".join(line[1:] for line in lines if line[0] != other) for other in "+-")
    assert old in program, f"{page.name}: the program lacks {old}"
    return program.replace(old, new)


def outputs_of(page: Path) -> dict[int, str]:
    """The `text` block that directly follows a shell or Python block, by that block's line."""
    text = page.read_text("utf-8")
    return {
        text.count("\n", 0, block.start()) + 2: following[2]
        for block, following in pairwise(_ANY_BLOCK.finditer(text))
        if block[1] in {"sh", "python"} and following[1] == "text"
    }

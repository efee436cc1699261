"""The reference is complete."""

import re
import tomllib

import pytest

from docgen import limits, reference
from docgen.reference import ROOT

# A name in quotes that looks like an environment variable of ours.
VARIABLE = re.compile(r'"((?:LEDGERMQ|ROCKETMQ)_[A-Z_]+|[A-Z]+_(?:PORT|ADDR\w*|ROOT|CONF|OPT))"')


def test_every_variable_of_the_source_is_described() -> None:
    described = {name for table in reference.variables().values() for name in table}
    folders = [path.resolve() for path in (ROOT / "ledgermq").iterdir() if path.is_symlink()]
    files = [file for folder in [ROOT / "ledgermq", *folders] for file in folder.rglob("*.py")]
    used = {name for file in files for name in VARIABLE.findall(file.read_text())}
    assert "NAMESRV_ADDR" in used
    assert not used - described, "add them to docgen/variables.toml"


def test_every_program_and_option_is_described() -> None:
    page = (ROOT / "docs" / "reference" / "commands.md").read_text()
    programs = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["scripts"]
    assert [name for name in programs if f"\n## {name}\n" not in page] == []
    assert re.findall(r"(?m)^\| `(-.*)` \| (?:\\\[.*)? ?\|$", page) == [], "give them help="


@pytest.mark.parametrize("rest", ["", "\n", "\n\n| Next |\n|---|\n| row |\n", "\nText"])
def test_a_generated_table_needs_rows(rest: str) -> None:
    header = "# Page\n\n| Name | Type |\n|---|--:|"
    reference.check_tables("page.md", f"{header}\n| a | b |{rest}")
    with pytest.raises(ValueError, match=r"Name \| Type .* line 3 of page\.md would have no rows"):
        reference.check_tables("page.md", header + rest)


@pytest.mark.parametrize(
    ("unit", "value", "text"),
    [
        ("size", 4 << 20, "4 MiB"),
        ("size", 32_767, "32,767 bytes"),
        ("ms", 300, "300 ms"),
        ("ms", 120_000, "120 s"),
        ("s", 86_400, "24 h"),
        ("s", 3 * 86_400, "3 days"),
    ],
)
def test_limits_have_the_largest_exact_unit(unit, value, text) -> None:
    assert limits.FILTERS[unit](value) == text

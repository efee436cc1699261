"""Fills the templates of the reference pages with what the code says."""

import re
import tomllib
from pathlib import Path
from types import ModuleType

import jinja2

import ledgermq
from ledgermq import dledger, testing
from ledgermq.base.errors import LedgerMQError
from ledgermq.client import sync

from . import commands, keys, limits, metrics

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent
_CHART = ROOT / "deploy" / "helm" / "ledgermq" / "Chart.yaml"
# The header of a Markdown table, if no row follows it.
_EMPTY_TABLE = re.compile(r"(?m)^(\|.*)\n\|[-:| ]+$(?!\n\|)")


def variables() -> dict[str, dict[str, dict[str, str]]]:
    """Return audience -> environment variable -> its meaning and default."""
    return tomllib.loads((HERE / "variables.toml").read_text("utf-8"))


def _summaries(module: ModuleType = ledgermq, *, errors: bool) -> dict[str, str]:
    """Return the first docstring line of each public exception, or of each other public class."""
    classes = {name: getattr(module, name) for name in module.__all__ if name[0].isupper()}
    return {
        name: cls.__doc__.partition("\n")[0]
        for name, cls in classes.items()
        if issubclass(cls, LedgerMQError) == errors
    }


def check_tables(name: str, page: str) -> None:
    """Raise ValueError if a table of a generated page has no rows."""
    if empty := _EMPTY_TABLE.search(page):
        line = page.count("\n", 0, empty.start()) + 1
        raise ValueError(
            f'The table "{empty[1]}" in line {line} of {name} would have no rows. Correct the code'
            " in docgen/ that collects them; a table of metrics needs a sample of each metric."
        )


def generated_files() -> dict[Path, str]:
    """Return the text that each generated file must have."""
    templates = jinja2.Environment(
        loader=jinja2.FileSystemLoader(HERE / "templates"),
        undefined=jinja2.StrictUndefined,
        keep_trailing_newline=True,
        trim_blocks=True,
    )
    templates.filters |= limits.FILTERS
    values = {
        **limits.FUNCTIONS,
        "keys": keys.tables(),
        "commands": commands,
        "metrics": metrics.collect(),
        "variables": variables(),
        "summaries": _summaries,
        "raft": dledger,
        "api": {"ledgermq": ledgermq.__all__, "sync": sync.__all__, "testing": testing.__all__},
    }
    files = {}
    for name in templates.list_templates():
        # Error messages name docs/config.md.
        folder = ROOT / "docs" / ("" if name.startswith("config.") else "reference")
        mark = f"\n<!-- Generated from docgen/templates/{name} by ./test.sh site. -->\n"
        files[folder / name] = templates.get_template(name).render(values).rstrip() + "\n" + mark
        check_tables(name, files[folder / name])
    chart = _CHART.read_text("utf-8")
    files[_CHART] = re.sub(r"(?m)^(version|appVersion): .*", rf"\1: {ledgermq.__version__}", chart)
    return files

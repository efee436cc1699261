"""Prints tables: with borders on a terminal, in upstream's columns to a pipe, or as JSON.

Scripts cut upstream's columns with awk, so the printf formats must stay as they are, byte for byte.
`printable` escapes users' texts in every form.
"""

import json
import sys
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import msgspec

from ledgermq.process.printable import printable


@dataclass(slots=True)
class Table:
    """A table to print.

    Attributes:
        plain: upstream's printf format for a line; also used for the header line.
        columns: upstream's titles, "#" included.
        rows: texts in the order of `columns`.
        records: the same rows as JSON objects.
        right: titles of the columns that a terminal aligns right.
        optional: titles of the columns that a narrow terminal omits, the least important first.
    """

    plain: str
    columns: Sequence[str]
    rows: list[tuple[str, ...]] = field(default_factory=list)
    records: list[Mapping[str, Any]] = field(default_factory=list)
    right: frozenset[str] = frozenset()
    optional: Sequence[str] = ()

    def add(self, row: tuple[str, ...], record: Mapping[str, Any]) -> None:
        """Add a row, as texts and as a JSON object."""
        self.rows.append(tuple(map(printable, row)))
        self.records.append(record)


class Cell(NamedTuple):
    """A value whose text in a table differs from `str(value)`, such as a time."""

    text: str
    value: object


@dataclass(frozen=True, slots=True)
class Columns:
    """Describes a table whose rows are plain values.

    Attributes:
        plain: upstream's printf format for a line, with %s for every column.
        keys: upstream's title of each column -> its key in JSON.
    """

    plain: str
    keys: Mapping[str, str]

    def table(self, rows: Iterable[Sequence[object]]) -> Table:
        """Return a table of the rows; numbers are aligned right on a terminal."""
        titles, found = tuple(self.keys), [[cell(value) for value in row] for row in rows]
        numbers = {
            title
            for i, title in enumerate(titles)
            if found and all(isinstance(row[i].value, (int, float)) for row in found)
        }
        table = Table(self.plain, titles, right=frozenset(numbers))
        for row in found:
            values = (known.value for known in row)
            record = dict(zip(self.keys.values(), values, strict=True))
            table.add(tuple(known.text for known in row), record)
        return table


def cell(value: object) -> Cell:
    """Return a value with its text: two decimals, true and false, nothing for None."""
    if isinstance(value, Cell):
        return value
    if isinstance(value, float):
        return Cell(f"{value:.2f}", value)
    if isinstance(value, bool):
        return Cell(str(value).lower(), value)
    return Cell("" if value is None else str(value), value)


def one_line(value: msgspec.Struct) -> str:
    """Return the fields of a body by their names on the wire, as in "order=false, remark="."""
    names = zip(value.__struct_encode_fields__, value.__struct_fields__, strict=True)
    return ", ".join(f"{wire}={cell(getattr(value, name)).text}" for wire, name in names)


def show_sections(
    sections: Mapping[str, Mapping[str, object]],
    *,
    as_json: bool,
    rule: str = "=" * 12,
    width: int = 50,
) -> None:
    """Write names and values below the title of each section, or all as one JSON object."""
    if as_json:
        show_json(sections)
        return
    for title, items in sections.items():
        print_line(f"{rule}{title}{rule}")
        for name, value in items.items():
            print_line(f"{name:<{width}}=  {cell(value).text}")
        print_line("")


def show(table: Table, *, as_json: bool) -> None:
    """Write the table to stdout."""
    if as_json:
        show_json(table.records)
    elif on_terminal():
        _show_rich(table)
    else:
        lines = [table.plain % tuple(table.columns), *(table.plain % row for row in table.rows)]
        sys.stdout.write("".join(f"{line}\n" for line in lines))
    sys.stdout.flush()


def show_json(value: object) -> None:
    """Write a value as one JSON document."""
    lines = json.dumps(value, ensure_ascii=False, indent=2).split("\n")
    sys.stdout.write("".join(f"{printable(line)}\n" for line in lines))


def print_line(*texts: str) -> None:
    """Write each text as a line to stdout."""
    sys.stdout.write("".join(f"{printable(text)}\n" for text in texts))
    sys.stdout.flush()


def warn(text: str) -> None:
    """Write a line to stderr; stdout is for the command's result."""
    sys.stderr.write(f"mqadmin: {printable(text)}\n")


def show_changes(subject: str, address: str, differences: Iterable[str]) -> None:
    """Report what an update has changed at a broker; on stderr, because scripts parse stdout."""
    if text := ", ".join(differences):
        warn(f"changed {subject} at {address}: {text}")


def on_terminal() -> bool:
    """Return True if stdout is a terminal."""
    return sys.stdout.isatty()


def fitting_columns(table: Table, width: int) -> list[int]:
    """Return the indexes of the columns that fit into a terminal of `width` characters."""
    shown = list(range(len(table.columns)))
    widths = [
        max(len(text.strip()) for text in (title, *(row[i] for row in table.rows)))
        for i, title in enumerate(table.columns)
    ]
    for title in table.optional:
        # A border and two spaces per column, and the last border.
        if sum(widths[i] + 3 for i in shown) + 1 <= width:
            break
        shown.remove(list(table.columns).index(title))
    return shown


def _show_rich(table: Table) -> None:
    # Imported here, because importing rich takes longer than the rest of the start.
    from rich.console import Console  # noqa: PLC0415
    from rich.table import Table as RichTable  # noqa: PLC0415
    from rich.text import Text  # noqa: PLC0415

    console = Console()
    columns = fitting_columns(table, console.width)
    shown = RichTable(header_style="bold")
    for title in (table.columns[i] for i in columns):
        justify: Any = "right" if title in table.right else "left"
        shown.add_column(title.removeprefix("#"), justify=justify, overflow="fold")
    for row in table.rows:
        # Text, not markup: a topic or a body may contain brackets.
        shown.add_row(*(Text(row[i].strip()) for i in columns))
    console.print(shown)

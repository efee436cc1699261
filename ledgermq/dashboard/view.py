"""What a page consists of. `templates/blocks.html` has a macro of the same name for each block."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import ClassVar, Literal, NamedTuple
from urllib.parse import urlencode

Tone = Literal["good", "warn", "bad", "plain"]


def url(path: str, **query: object) -> str:
    """Return a path with its query; empty values are left out."""
    found = {name: value for name, value in query.items() if value not in (None, "")}
    return f"{path}?{urlencode(found)}" if found else path


# --- cells ----------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Link:
    """A text that leads to another page."""

    kind: ClassVar = "link"
    text: str
    to: str


@dataclass(frozen=True, slots=True)
class Badge:
    """A short text with the colour of a state."""

    kind: ClassVar = "badge"
    text: str
    tone: Tone = "plain"


@dataclass(frozen=True, slots=True)
class Share:
    """A part of a whole, 0 to 1, as a bar; `tone` warns when there is much."""

    kind: ClassVar = "share"
    value: float
    tone: Tone = "plain"


@dataclass(frozen=True, slots=True)
class Code:
    """A text in the letters of a terminal, such as an address or an id."""

    kind: ClassVar = "code"
    text: str


Cell = "str | int | Link | Badge | Share | Code | Form | Sequence[Cell]"


# --- forms ----------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Field:
    """One value of a form.

    Attributes:
        kind: "text", "password", "number", "datetime-local", "area", "choice" or "hidden".
        choices: the options of a "choice": value -> text; of a search, the values that it suggests.
    """

    name: str
    label: str = ""
    value: str | int = ""
    kind: str = "text"
    choices: Mapping[str, str] = field(default_factory=dict)
    hint: str = ""
    required: bool = True


def hidden(**values: str | int) -> list[Field]:
    """Return fields that the user does not see."""
    return [Field(name, value=value, kind="hidden") for name, value in values.items()]


@dataclass(frozen=True, slots=True)
class Form:
    """A button that posts a form to an action; a dialog asks for its fields.

    Attributes:
        explanation: what happens, and what cannot be undone.
        danger: the action destroys something.
        edits: the fields show present settings, and only the changed ones are sent.
    """

    kind: ClassVar = "form"
    button: str
    to: str
    fields: Sequence[Field] = ()
    explanation: str = ""
    danger: bool = False
    edits: bool = False

    @property
    def asks(self) -> bool:
        """Whether there is anything to read or to fill in; else one click is enough."""
        return bool(self.explanation) or any(f.kind != "hidden" for f in self.fields)


# --- blocks ---------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Column:
    """A column of a table; numbers stand on the right."""

    title: str
    right: bool = False
    hint: str = ""


@dataclass(frozen=True, slots=True)
class Empty:
    """Stands where there is nothing yet: what is missing, and what to do next."""

    kind: ClassVar = "empty"
    text: str
    next_step: str = ""
    command: str = ""


@dataclass(frozen=True, slots=True)
class Table:
    """Rows with a cell for each column; `empty` is shown instead when there is none."""

    kind: ClassVar = "table"
    columns: Sequence[Column]
    rows: Sequence[Sequence[object]]
    empty: Empty = Empty("")


@dataclass(frozen=True, slots=True)
class Figure:
    """A number that matters, with its meaning; `note` adds a detail."""

    label: str
    value: object
    note: str = ""
    tone: Tone = "plain"


@dataclass(frozen=True, slots=True)
class Figures:
    """Several of them in a row."""

    kind: ClassVar = "figures"
    items: Sequence[Figure]


@dataclass(frozen=True, slots=True)
class Facts:
    """Names and values, one below the other."""

    kind: ClassVar = "facts"
    items: Mapping[str, object]


@dataclass(frozen=True, slots=True)
class Chart:
    """Lines over the last hour: the name of each -> its points (ms since 1970, value)."""

    kind: ClassVar = "chart"
    lines: Mapping[str, Sequence[tuple[int, float]]]
    now_ms: int


@dataclass(frozen=True, slots=True)
class Span:
    """A time in which a node had one role; `tone` is its colour, `text` describes it."""

    begin_ms: int
    end_ms: int
    tone: Tone
    text: str


@dataclass(frozen=True, slots=True)
class Timeline:
    """The roles of nodes over time: node -> its spans; above them a figure, `load`.

    Attributes:
        legend: the meaning of each colour.
    """

    kind: ClassVar = "timeline"
    label: str
    load: Sequence[tuple[int, float]]
    lanes: Mapping[str, Sequence[Span]]
    begin_ms: int
    end_ms: int
    legend: Mapping[Tone, str]


class DrawnNode(NamedTuple):
    """A node of a `Picture`, with its centre; `term` is 0 if it is unknown."""

    name: str
    x: int
    y: int
    role: Badge
    term: int
    buttons: Sequence[Form]


class DrawnLink(NamedTuple):
    """A line between two nodes; `state` is one of `links.STATES`. A leader is at its beginning."""

    name: str
    begin: tuple[int, int]
    end: tuple[int, int]
    state: str
    label: str
    buttons: Sequence[Form]


@dataclass(frozen=True, slots=True)
class Entry:
    """An entry of a log; `term` is None if it is unknown."""

    index: int
    term: int | None
    is_committed: bool


class DrawnLog(NamedTuple):
    """A node's entry, if any, in each column; `is_stale` if the node does not respond."""

    name: str
    entries: Sequence[Entry | None]
    is_stale: bool


class Sentence(NamedTuple):
    """An event in words."""

    time: str
    text: str
    tone: Tone


@dataclass(frozen=True, slots=True)
class Picture:
    """A Raft group; `indexes` are the columns of its logs, with None for a gap."""

    kind: ClassVar = "picture"
    width: int
    height: int
    nodes: Sequence[DrawnNode]
    links: Sequence[DrawnLink]
    indexes: Sequence[int | None]
    logs: Sequence[DrawnLog]
    events: Sequence[Sentence]


@dataclass(frozen=True, slots=True)
class Toolbar:
    """Buttons and figures that stay in view; `detail` appears when the note is pointed at."""

    kind: ClassVar = "toolbar"
    buttons: Sequence[Form]
    figures: Sequence[Figure]
    note: str
    tone: Tone = "plain"
    detail: str = ""


@dataclass(frozen=True, slots=True)
class Text:
    """A text of a user, such as a message's body, exactly as it is."""

    kind: ClassVar = "text"
    text: str


@dataclass(frozen=True, slots=True)
class Notice:
    """A sentence that the user should not miss."""

    kind: ClassVar = "notice"
    text: str
    tone: Tone = "warn"
    next_step: str = ""
    buttons: Sequence[Form] = ()


@dataclass(frozen=True, slots=True)
class Search:
    """Fields that choose what the page shows; a change is applied at once.

    Attributes:
        tabs: kinds to choose from: value -> text; they are one more field, `tab_name`.
    """

    kind: ClassVar = "search"
    fields: Sequence[Field]
    tabs: Mapping[str, str] = field(default_factory=dict)
    tab_name: str = "kind"
    tab: str = ""


@dataclass(frozen=True, slots=True)
class Pager:
    """Links to the pages of a long list; a page is a number from 1."""

    kind: ClassVar = "pager"
    text: str
    previous: str = ""
    next: str = ""
    first: str = ""


@dataclass(frozen=True, slots=True)
class Card:
    """Blocks below a title, with buttons beside it."""

    kind: ClassVar = "card"
    title: str
    blocks: Sequence[object]
    buttons: Sequence[Form | Link] = ()
    note: str = ""


@dataclass(frozen=True, slots=True)
class Page:
    """A whole page.

    Attributes:
        above: the page that leads here.
    """

    title: str
    blocks: Sequence[object]
    buttons: Sequence[Form | Link] = ()
    lead: str = ""
    above: Link | None = None

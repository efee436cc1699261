"""Pages and actions by path; the modules in `pages/` add theirs."""

from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import NamedTuple

import msgspec

from ledgermq.client.admin.admin import Admin
from ledgermq.client.admin.session import Session

from .drill import Drill
from .texts import Translate
from .view import Field, Page, Pager, Search, url
from .watch import Watch

ROWS = 50


@dataclass(frozen=True, slots=True)
class Ask:
    """What a user asks for, and with what it can be answered.

    Attributes:
        t: returns a text in the user's language.
        values: the values of the query or the form.
        operates: whether the user may change anything.
        own_user: the access key with which the dashboard signs; "" for none.
        drill: only for a cluster that runs on this machine for a trial.
    """

    session: Session
    admin: Admin
    watch: Watch
    t: Translate
    values: Mapping[str, str]
    operates: bool = True
    drill: Drill | None = None
    own_user: str = ""

    def value(self, name: str) -> str:
        """Return a value without blanks around it; "" if there is none."""
        return self.values.get(name, "").strip()

    def number(self, name: str, default: int) -> int:
        """Return a value as a number of at least 0."""
        text = self.value(name)
        return int(text) if text.isascii() and text.isdecimal() else default

    def choice(self, name: str, choices: Collection[str]) -> str:
        """Return a value that is one of the choices, else the first of them."""
        value = self.value(name)
        return value if value in choices else next(iter(choices), "")

    @property
    def shown(self) -> Preview:
        """The basis and the greatest losses that the dialog has shown for its present values."""
        with suppress(msgspec.DecodeError):
            losses = msgspec.json.decode(self.value("shown") or "{}", type=dict[str, int])
            return Preview((), losses, self.value("basis"))
        return Preview()

    def total(self, count: int) -> int | str:
        """Return a sum over the broker groups. While one is missing, that is only a minimum."""
        if not self.watch.missing():
            return count
        return f"≥ {count:,}" if count else self.t("state_unknown")

    def page_of[T](self, path: str, found: Sequence[T]) -> tuple[Sequence[T], Pager]:
        """Return the part of a list that the query's `page` shows, and the links to the others."""
        last = max(1, -(-len(found) // ROWS))
        page = min(max(self.number("page", 1), 1), last)
        begin = (page - 1) * ROWS
        shown = found[begin : begin + ROWS]

        def to(number: int) -> str:
            query = dict(self.values) | {"page": number}
            return url(path, **query) if 1 <= number <= last else ""

        return shown, Pager(self._rows(begin, shown, found), to(page - 1), to(page + 1))

    def first_of[T](self, found: Sequence[T], count: int) -> tuple[Sequence[T], list[Pager]]:
        """Return the first `count` rows, and if there are more, a line that says how many."""
        shown = found[:count]
        return shown, [Pager(self._rows(0, shown, found))] if len(found) > count else []

    def _rows(self, begin: int, shown: Sequence[object], found: Sequence[object]) -> str:
        first, last = min(begin + 1, len(found)), begin + len(shown)
        return self.t("rows", first=first, last=last, total=len(found))

    def search(self, placeholder: str, tabs: Mapping[str, str] | None = None) -> Search:
        """Return the field `q`, and tabs for `kind`."""
        tabs = tabs or {}
        field = Field("q", placeholder, self.value("q"), required=False)
        return Search([field], tabs, tab=self.choice("kind", tabs))

    def matches(self, text: str) -> bool:
        """Whether a name contains what the user searches."""
        return bool(self.matching([text]))

    def matching[T](self, items: Iterable[T], text_of: Callable[[T], str] = str) -> list[T]:
        """Return the items whose text contains what the user searches."""
        searched = self.value("q").lower()
        return [x for x in items if searched in text_of(x).lower()] if searched else list(items)


class Done(NamedTuple):
    """The answer to an action: what happened, and the page to go to, if not the same."""

    text: str
    to: str = ""


class Preview(NamedTuple):
    """What an action would do. Its dialog sends the last two fields back with the confirmation.

    Attributes:
        texts: the sentences of the dialog.
        losses: the size of each loss, by its kind, its consumer group and its topic.
        basis: the positions on which the counts rest; they must not change at all.
    """

    texts: Sequence[str] = ()
    losses: Mapping[str, int] = {}
    basis: str = ""

    def exceeds(self, shown: Preview) -> bool:
        """Whether the basis has changed, or a loss is new or has doubled, since the user saw it."""
        grown = (n >= max(1, 2 * shown.losses.get(key, 0)) for key, n in self.losses.items())
        return any(grown) or self.basis != shown.basis


ShowPage = Callable[[Ask], Awaitable[Page]]
ShowPreview = Callable[[Ask], Awaitable[Preview]]
DoAction = Callable[[Ask], Awaitable[Done]]


class PageRoute(NamedTuple):
    """A page, and how often an open one is made again.

    Attributes:
        describes_groups: it says itself what is wrong with a broker group.
    """

    show: ShowPage
    every_s: float
    describes_groups: bool


PAGES: dict[str, PageRoute] = {}
ACTIONS: dict[str, DoAction] = {}
PREVIEWS: dict[str, ShowPreview] = {}


def page(
    path: str, every_s: float = 2.0, *, describes_groups: bool = False
) -> Callable[[ShowPage], ShowPage]:
    """Show the function's page at a path."""

    def add(show: ShowPage) -> ShowPage:
        PAGES[path] = PageRoute(show, every_s, describes_groups)
        return show

    return add


def action(*paths: str) -> Callable[[DoAction], DoAction]:
    """Let users who may operate call the function with a form."""

    def add(do: DoAction) -> DoAction:
        ACTIONS.update(dict.fromkeys(paths, do))
        return do

    return add


def preview(*paths: str) -> Callable[[ShowPreview], ShowPreview]:
    """Show the function's sentences in the dialogs of these actions, and check their losses."""

    def add(show: ShowPreview) -> ShowPreview:
        PREVIEWS.update(dict.fromkeys(paths, show))
        return show

    return add

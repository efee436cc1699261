"""Turns pages into HTML. Everything that is not a template is escaped: users' texts stay texts."""

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Self

import jinja2

from . import charts, formats, links
from .routes import PREVIEWS
from .texts import LANGUAGES, preferred, translator
from .view import Page

_FOLDER = Path(__file__).parent
# Path -> name of its text and its icon.
_MENU = {
    "/": "cluster",
    "/topics": "topics",
    "/consumers": "consumers",
    "/producers": "producers",
    "/messages": "messages",
    "/dead-letters": "dead_letters",
    "/raft": "raft",
    "/users": "users",
}
# Paths of details, and the entry of the menu that they belong to.
_BELOW = {
    "/broker": "/",
    "/topic": "/topics",
    "/consumer": "/consumers",
    "/message": "/messages",
    "/user": "/users",
}


@dataclass(frozen=True, slots=True)
class Look:
    """How a user wants to see pages.

    Attributes:
        theme: "dark", "light", or "" for that of the system.
        token: goes into each form, see `guard`.
        user: the name, "" without a login.
    """

    language: str
    theme: str
    token: str
    user: str

    @classmethod
    def chosen(cls, cookies: Mapping[str, str], accepted: str, token: str, user: str) -> Self:
        """Return the choices in the cookies, else those of the browser."""
        language, theme = cookies.get("language", ""), cookies.get("theme", "")
        return cls(
            language if language in LANGUAGES else preferred(accepted),
            theme if theme in {"dark", "light"} else "",
            token,
            user,
        )


class Renderer:
    """Renders the templates.

    Attributes:
        static: the folder of styles, scripts and icons.
    """

    def __init__(self, name_server: str) -> None:
        self.static = _FOLDER / "static"
        self._templates = jinja2.Environment(
            loader=jinja2.FileSystemLoader(_FOLDER / "templates"),
            autoescape=True,
            trim_blocks=True,
            lstrip_blocks=True,
            undefined=jinja2.StrictUndefined,
        )
        self._templates.globals |= {
            "charts": charts,
            "formats": formats,
            "languages": LANGUAGES,
            "link_states": links.STATES,
            "menu": _MENU,
            "name_server": name_server,
            "previews": PREVIEWS,
        }
        # The first page need not wait for them.
        for name in self._templates.list_templates():
            self._templates.get_template(name)

    def blank(self, path: str, look: Look) -> Page:
        """Return a page with nothing but the name that it has in the menu."""
        return Page(translator(look.language)(_MENU[_BELOW.get(path, path)]), [])

    def whole(self, page: Page, look: Look, path: str) -> str:
        """Return the whole page."""
        return self._render("layout.html", look, page=page, here=_BELOW.get(path, path))

    def content(self, page: Page, look: Look) -> str:
        """Return what changes while the page is open."""
        return self._render("content.html", look, page=page)

    def login(self, look: Look, action: str, problem: str) -> str:
        """Return the page with the login; `problem` is the name of a text, or ""."""
        return self._render("login.html", look, action=action, problem=problem)

    def _render(self, template: str, look: Look, **values: object) -> str:
        t = translator(look.language)
        html = self._templates.get_template(template).render(look=look, t=t, **values)
        # A carriage return would end a line of the event stream, and browsers replace it in HTML.
        return html.replace("\r", "&#13;")

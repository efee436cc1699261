"""Decides who may see pages and carry out actions.

Without users, only programs on this machine can reach the port. A web site in the same browser is
one of them. So each form needs a token, which such a site cannot read, and requests with any other
host name than this machine's are refused. A dashboard with keys must not lend them to the other
users of the machine, so it also demands the *pass* in the address that it prints.
"""

import asyncio
import logging
import re
import secrets
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace

from aiohttp import web

from .render import Look, Renderer
from .routes import PAGES
from .users import OPERATE, Users
from .view import url

log = logging.getLogger("ledgermq.dashboard.actions")

_COOKIE = "ledgermq_session"
_PASS = "token"
_SESSION_S = 12 * 3600
_OPEN_PATHS = ("/login", "/static/")
_FOR_ALL = frozenset({"/login", "/logout"})
_LOCAL_NAMES = frozenset({"localhost", "127.0.0.1", "::1"})
_HEADERS = {
    "Content-Security-Policy": (
        "default-src 'self'; frame-ancestors 'none'; form-action 'self'; base-uri 'none'"
    ),
    "Referrer-Policy": "same-origin",
    "X-Content-Type-Options": "nosniff",
    "Cache-Control": "no-cache",
}

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]


@dataclass(frozen=True, slots=True)
class User:
    """The user who sent a request.

    Attributes:
        name: "" without a login.
        operates: whether the user may change anything.
        token: the token that the forms of this user must contain.
    """

    name: str
    operates: bool
    token: str


@dataclass(frozen=True, slots=True)
class _Login:
    name: str
    # As `Users.stored` was: a new password ends the logins with the old one.
    password: str
    token: str
    end_s: float


class Guard:
    """Checks each request.

    Args:
        host: the address that the dashboard listens on.
        users: see `Settings`.
        renderer: makes the page with the login.
        has_keys: the dashboard signs its requests to the cluster.

    Attributes:
        query: the end of the first address that a browser opens; it may be empty.
    """

    def __init__(
        self, host: str, users: Users | None, renderer: Renderer, *, has_keys: bool
    ) -> None:
        self._pass = secrets.token_urlsafe() if has_keys and users is None else ""
        self.query = f"?{_PASS}={self._pass}" if self._pass else ""
        self._hosts = _LOCAL_NAMES | {host}
        self._users = users
        self._renderer = renderer
        self._logins: dict[str, _Login] = {}
        self._token = secrets.token_urlsafe()
        # One check at a time, so that guessing passwords neither succeeds nor fills the memory.
        self._checking = asyncio.Lock()

    def add_to(self, app: web.Application) -> None:
        """Serve the login, and add the headers of every answer."""
        app.router.add_get("/login", self._show_login)
        app.router.add_post("/login", self._log_in)
        app.router.add_post("/logout", self._log_out)
        app.on_response_prepare.append(_add_headers)

    @web.middleware
    async def check(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """Let a request through, or answer it here."""
        return await self._refusal(request) or await handler(request)

    def is_known(self, request: web.Request) -> bool:
        """Whether the user of an open page is still logged in."""
        return self._users is None or self._login(request) is not None

    def user(self, request: web.Request) -> User:
        """Return the user who sent a request; without a login, a user with an empty name."""
        login = self._login(request)
        if login is None or self._users is None:
            return User("", operates=self._users is None, token=self._token)
        return User(login.name, self._users.role(login.name) == OPERATE, login.token)

    def look(self, request: web.Request) -> Look:
        """Return how the user wants to see pages."""
        user, accepted = self.user(request), request.headers.get("Accept-Language", "")
        return Look.chosen(request.cookies, accepted, user.token, user.name)

    async def _refusal(self, request: web.Request) -> web.Response | None:
        """Return the answer instead of the page or the action; None if it may be used."""
        if self._users is None and request.url.host not in self._hosts:
            return web.Response(status=403, text="Open http://127.0.0.1 instead of another name.")
        if self._pass and (answer := self._without_pass(request)) is not None:
            return answer
        if not self.is_known(request) and not request.path.startswith(_OPEN_PATHS):
            return _to_login(request)
        if request.method in {"GET", "HEAD"}:
            return None
        token = str((await request.post()).get("token", ""))
        if request.path == "/login":  # its form is the same for all, because a tab may be old
            return None if _equal(token, self._token) else self._login_page(request, 403)
        if not _equal(token, self.user(request).token):
            return web.Response(status=403, text="This form is too old. Load the page again.")
        if request.path not in _FOR_ALL and not self.user(request).operates:
            return web.Response(status=403, text="You may look, and not change anything.")
        return None

    def _without_pass(self, request: web.Request) -> web.Response | None:
        """Move the pass from the address into a cookie; return None if that has it already."""
        # Browsers do not keep the cookies of two ports apart.
        cookie = f"ledgermq_pass_{request.url.port}"
        if _equal(request.query.get(_PASS, ""), self._pass):
            page = request.path if request.path in PAGES else "/"
            answer = web.Response(status=303, headers={"Location": page})
            answer.set_cookie(cookie, self._pass, httponly=True, samesite="Lax")
            return answer
        if _equal(request.cookies.get(cookie, ""), self._pass):
            return None
        text = (
            "This dashboard has keys for its cluster. Open the address with ?token= that it printed"
            " at its start, or give it a login with --users."
        )
        return web.Response(status=403, text=text)

    def _login(self, request: web.Request) -> _Login | None:
        login = self._logins.get(request.cookies.get(_COOKIE, ""))
        if login is None or self._users is None or login.end_s < time.monotonic():
            return None
        is_same = self._users.stored(login.name) == login.password
        return login if is_same and self._users.role(login.name) else None

    # --- login --------------------------------------------------------------------------------

    async def _show_login(self, request: web.Request) -> web.Response:
        return self._login_page(request)

    def _login_page(self, request: web.Request, status: int = 200) -> web.Response:
        look = replace(self.look(request), token=self._token)
        problem = {401: "login_failed", 403: "login_too_old"}.get(status, "")
        html = self._renderer.login(look, url("/login", next=_next_page(request)), problem)
        return web.Response(text=html, content_type="text/html", status=status)

    async def _log_in(self, request: web.Request) -> web.Response:
        form = await request.post()
        name, password = str(form.get("name", "")).strip(), str(form.get("password", ""))
        stored = self._users.stored(name) if self._users else ""
        if not await self._knows(name, password):
            log.warning("%s %s login failed", name, request.remote)
            return self._login_page(request, 401)
        log.info("%s %s logged in", name, request.remote)
        now_s = time.monotonic()
        self._logins = {key: old for key, old in self._logins.items() if old.end_s > now_s}
        key, earlier = secrets.token_urlsafe(), self._login(request)
        # The forms in this user's other tabs stay valid.
        token = earlier.token if earlier and earlier.name == name else secrets.token_urlsafe()
        self._logins.pop(request.cookies.get(_COOKIE, ""), None)
        self._logins[key] = _Login(name, stored, token, now_s + _SESSION_S)
        answer = web.Response(status=303, headers={"Location": _next_page(request) or "/"})
        answer.set_cookie(_COOKIE, key, httponly=True, samesite="Strict", max_age=_SESSION_S)
        return answer

    async def _knows(self, name: str, password: str) -> bool:
        if self._users is None:
            return False
        async with self._checking:
            return await asyncio.to_thread(self._users.knows, name, password)

    async def _log_out(self, request: web.Request) -> web.Response:
        self._logins.pop(request.cookies.get(_COOKIE, ""), None)
        return web.Response(status=303, headers={"Location": "/login"})


def _to_login(request: web.Request) -> web.Response:
    """Lead to the login, and from there to the requested page, or to that of a form."""
    referrer = re.sub(r"^\w+://[^/]*", "", request.headers.get("Referer", ""))
    wanted = _own_page(request.raw_path if request.method == "GET" else referrer)
    return web.Response(status=303, headers={"Location": url("/login", next=wanted)})


def _next_page(request: web.Request) -> str:
    return _own_page(request.query.get("next", ""))


def _own_page(address: str) -> str:
    """Return the path and query of one of the dashboard's pages; "" for any other address."""
    is_plain = address.isascii() and address.isprintable()
    return address if is_plain and address.partition("?")[0] in PAGES and address != "/" else ""


def _equal(one: str, other: str) -> bool:
    return secrets.compare_digest(one.encode(), other.encode())


async def _add_headers(_request: web.Request, response: web.StreamResponse) -> None:
    response.headers.update(_HEADERS)

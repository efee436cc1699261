"""TLS contexts for listeners and clients, from the keys `tls.*`; they follow changed files."""

import asyncio
import logging
import ssl
from collections.abc import Callable, Sequence
from typing import Final

from ledgermq.base.clock import mono_ms
from ledgermq.base.config.properties import DEFAULT
from ledgermq.base.errors import CallerError
from ledgermq.base.watched_files import WatchedFiles

from .certificates import (
    Certificate,
    Side,
    can_load,
    load_authorities,
    load_certificate,
    load_test_certificate,
    read_certificate,
    trust_key,
)
from .names import KEY_NAMES, TlsNames
from .settings import TlsSettings

log = logging.getLogger(__name__)

_LOOK_INTERVAL_MS: Final = 1000
# How long a closed connection waits for the other side's end of TLS.
SHUTDOWN_S: Final = 2.0

# Warnings about certificates that expire; several contexts have the same ones.
_logged_ends: set[str] = set()


class TlsContext:
    """An `ssl.SSLContext` that follows its files: a new certificate needs no restart.

    They are looked at when a connection is opened, at most once a second. While new ones cannot be
    used, the context of before stays. So does a valid certificate while the new one is not valid.

    Attributes:
        certificate: this process's own one in the context.
        files: the certificate, its key and the authorities.
    """

    def __init__(
        self, build: Callable[[], ssl.SSLContext], settings: TlsSettings, side: Side
    ) -> None:
        """Build the context for the first time.

        Raises:
            CallerError: a file is missing or wrong; the text names it.
        """
        own = _own(settings, side)
        keys = f"tls.{own}.certPath", f"tls.{own}.keyPath", trust_key(settings, side)
        self._build = build
        self._paths = [path for path in map(settings.path, keys) if path is not None]
        is_test = side == "server" and settings["tls.test.mode.enable"] == "true"
        self._own_path = None if is_test else settings.path(keys[0])
        self.files = WatchedFiles(lambda: self._paths, "The certificates of before stay in use")
        self._looked_ms = mono_ms()
        self._leaf: Certificate | None = None
        self._load()

    def __call__(self) -> ssl.SSLContext:
        """Return the context for a new connection."""
        if self._paths and mono_ms() - self._looked_ms >= _LOOK_INTERVAL_MS:
            self._looked_ms = mono_ms()
            if self.files.reload(self._load):
                log.info("new certificates are in use: %s", ", ".join(map(str, self._paths)))
            for warning in {found.warning() for found in self._in_use} - _logged_ends - {""}:
                _logged_ends.add(warning)
                log.warning("%s", warning)
        return self._context

    def _load(self) -> None:
        leaf = read_certificate(self._own_path, is_chain=False) if self._own_path else None
        if leaf and leaf.invalidity() and self._leaf and not self._leaf.invalidity():
            raise CallerError(f"the certificate {leaf.file} {leaf.invalidity()}")
        self._context, self._leaf = self._build(), leaf
        read = (read_certificate(path, is_chain=path == self._own_path) for path in self._paths)
        self._in_use = [found for found in read if found]
        self.certificate = next((c for c in self._in_use if c.file == self._own_path), None)


class ServerTls:
    """TLS of a listener.

    Attributes:
        context: returns the context for a new connection.
        expects_plain: connections without TLS are expected, because TLS was not asked for.
    """

    def __init__(
        self, settings: TlsSettings, *, client_auth: str = "", protocols: Sequence[str] = ()
    ) -> None:
        """Read the certificates.

        Args:
            settings: the keys `tls.*`.
            client_auth: replaces `tls.server.need.client.auth`.
            protocols: what is spoken within TLS, for clients that ask (ALPN).

        Raises:
            CallerError: a file is missing or wrong.
        """
        self.names = settings.names
        self._takes_plain = settings["tls.server.mode"] == "permissive"
        self.expects_plain = settings.places.get("tls.server.mode") == DEFAULT
        wanted = client_auth or settings["tls.server.need.client.auth"]
        self._needs_certificate = wanted == "require"
        self.context = TlsContext(
            lambda: _server_context(settings, protocols, checks_clients=wanted != "none"),
            settings,
            "server",
        )

    def refusal(self, transport: asyncio.BaseTransport, names: TlsNames = KEY_NAMES) -> str:
        """Return what to tell the other side in its `names` if it must be refused, else ""."""
        encrypted: ssl.SSLObject | None = transport.get_extra_info("ssl_object")
        if encrypted is None:
            return (
                "" if self._takes_plain else f"only TLS connections are served here{names.tls_only}"
            )
        if not self._needs_certificate or encrypted.getpeercert():
            return ""
        return (
            f"a certificate of the client is required here{names.needs_certificate}. Set"
            f" {names.certificate} and {names.key} there"
        )


class ClientTls:
    """TLS of outgoing connections.

    Attributes:
        context: returns the context for a new connection.
        is_required: never connect without TLS; otherwise only if the other side has none.
    """

    def __init__(self, context: Callable[[], ssl.SSLContext], *, is_required: bool = True) -> None:
        self.context = context
        self.is_required = is_required


def server_tls(
    settings: TlsSettings, *, client_auth: str = "", protocols: Sequence[str] = ()
) -> ServerTls | None:
    """Return the TLS of a listener; None in the mode `disabled`. Arguments: see `ServerTls`.

    Raises:
        CallerError: a file is missing or wrong, or `settings` have problems.
    """
    if settings.problems:
        raise CallerError("\n".join(settings.problems))
    if settings["tls.server.mode"] == "disabled":
        return None
    return ServerTls(settings, client_auth=client_auth, protocols=protocols)


def client_tls(settings: TlsSettings, *, checks_host: bool = False) -> ClientTls | None:
    """Return the TLS with which a process connects to others; None: without.

    `checks_host`: they need certificates that are valid for their hosts, whatever the keys say.

    Raises:
        CallerError: a file is missing or wrong.
    """
    mode, enabled = settings["tls.server.mode"], settings["tls.enable"]
    if enabled == "false" or (mode == "disabled" and enabled != "true"):
        return None
    context = TlsContext(
        lambda: _client_context(settings, checks_host=checks_host), settings, "client"
    )
    is_required = checks_host or enabled == "true" or mode == "enforcing"
    return ClientTls(context, is_required=is_required)


def _own(settings: TlsSettings, side: Side) -> Side:
    """Return whose certificate a side uses: a client without one that of the server."""
    return side if settings.is_set(f"tls.{side}.certPath") else "server"


def _server_context(
    settings: TlsSettings, protocols: Sequence[str], *, checks_clients: bool
) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    if protocols:
        context.set_alpn_protocols(list(protocols))
    if not settings.is_set("tls.server.certPath") or settings["tls.test.mode.enable"] == "true":
        load_test_certificate(context)
    else:
        load_certificate(context, settings, "server")
    if checks_clients:
        if not settings.is_set("tls.server.trustCertPath"):
            raise CallerError(
                "certificates of clients are checked, and nothing says which are valid. Set"
                " tls.server.trustCertPath to the file of the authority that issues them"
            )
        load_authorities(context, settings, "server")
        # Not CERT_REQUIRED: that closes the connection without a word. See `ServerTls.refusal`.
        context.verify_mode = ssl.CERT_OPTIONAL
    return context


def _client_context(settings: TlsSettings, *, checks_host: bool) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    has_authorities = settings.is_set(trust_key(settings, "client"))
    checks = settings["tls.client.authServer"] or str(has_authorities).lower()
    if checks_host or checks == "true":
        if has_authorities:
            load_authorities(context, settings, "client")
        else:
            context.load_default_certs()
        context.check_hostname = checks_host or settings["tls.client.checkHostname"] == "true"
    else:
        context.verify_mode = ssl.CERT_NONE
    own = _own(settings, "client")
    # A tool on a server shares its settings, but often may not read the server's key.
    is_needed = own == "client" or settings["tls.server.need.client.auth"] == "require"
    if settings.is_set(f"tls.{own}.certPath") and (is_needed or can_load(settings, own)):
        load_certificate(context, settings, own)
    return context

"""Keeps strangers out: what a node demands of the others before they may vote, push or read.

A node that has a secret adds a random number, its nonce, to HELLO. A node with a secret replies
with CHALLENGE: its own nonce, and a proof that it knows the secret. PROOF is the proof of the first
node; then comes WELCOME or REFUSE as without a secret. A proof covers the whole HELLO and both
nonces, so that nobody can use it again. Nodes of releases without secrets ignore the nonce.
"""

import asyncio
import logging
import secrets
import ssl
from dataclasses import dataclass, field
from ipaddress import ip_address
from typing import Any, Final, Literal, cast

from ledgermq.base.errors import FrameError
from ledgermq.base.net.own_machine import Refusal, refuses_none
from ledgermq.base.net.tls.contexts import ClientTls, ServerTls
from ledgermq.base.net.tls.shared_secret import SharedSecret
from ledgermq.dledger.names import NODE_NAMES, Names

from . import codec
from .codec import Frame, Hello, Kind
from .greetings import with_nonce
from .rollout import Rollout

log = logging.getLogger(__name__)

_NONCE_BYTES: Final = 16


def no_secret(names: Names) -> str:
    """Return the objection to a node without a secret."""
    return (
        f"it does not know the group's secret. Set {names.secret_file} there{names.without_secret}"
    )


def other_secret(names: Names) -> str:
    """Return the objection to a node with another secret."""
    return f"it has another secret. Make {names.secret_file} equal on both nodes"


@dataclass(frozen=True, slots=True)
class PeerSecurity:
    """What a node demands of the others.

    Attributes:
        server: TLS for connections from them.
        client: TLS for connections to them.
        secret: they must know it.
        needs_certificate: they need a certificate that names their host in the list of members.
        is_enforced: others are refused. Otherwise they are only logged, while a running group is
            being changed node by node.
        rollout: until it is complete, nodes without the secret are only logged too.
        refusal: decides by the addresses of a connection.
    """

    server: ServerTls | None = None
    client: ClientTls | None = None
    secret: SharedSecret | None = None
    needs_certificate: bool = False
    is_enforced: bool = True
    rollout: Rollout | None = None
    refusal: Refusal = refuses_none
    names: Names = field(default=NODE_NAMES, compare=False, repr=False)

    @property
    def demands_secret(self) -> bool:
        """Whether a node that does not prove the secret is refused now."""
        return self.is_enforced and (self.rollout is None or self.rollout.is_complete)

    def check_connection(self, transport: asyncio.BaseTransport, names: Names) -> None:
        """Raise StrangerError if an accepted connection is refused for its address or its TLS."""
        tls = self.server
        if reason := self.refusal(transport) or (tls and tls.refusal(transport, names.tls)):
            raise StrangerError(reason)

    def check_proof(self, node: str, problem: str) -> None:
        """Like `object_to`, for the result of each exchange of proofs; "" is a valid proof."""
        if self.rollout is not None and not self.rollout.is_complete:
            self.rollout.note(node, is_proven=not problem)
            if problem:
                log.warning("%s takes part although it has not proved the secret yet", node)
        elif problem:
            self.object_to(node, problem)

    def object_to(self, node: str, problem: str) -> None:
        """Refuse a node that does not prove who it is, or log it.

        Raises:
            StrangerError: it is refused.
        """
        if self.is_enforced:
            raise StrangerError(f"{node}: {problem}")
        log.warning("%s takes part although %s (%s)", node, problem, self.names.permissive)


NO_DEMANDS: Final = PeerSecurity()


class StrangerError(FrameError):
    """The other side does not prove that it is a node of the group."""


class Greeting:
    """One exchange of proofs.

    Attributes:
        hello: the HELLO that began it.
    """

    def __init__(self, secret: SharedSecret, hello: Hello) -> None:
        self._secret = secret
        self.hello = hello
        self._nonce = secrets.token_hex(_NONCE_BYTES)

    @classmethod
    def of(cls, secret: SharedSecret, hello: Hello) -> Greeting:
        """Begin an exchange with the connecting node's HELLO, to which this adds a nonce."""
        return cls(secret, with_nonce(hello, secrets.token_hex(_NONCE_BYTES)))

    def challenge(self) -> bytes:
        """Return the frame with which the accepting node replies."""
        return codec.encode(Kind.CHALLENGE, (self._nonce, self._secret.prove(self._text("accept"))))

    def answer(self, challenge: Frame) -> tuple[bytes, bool]:
        """Return the PROOF of the connecting node, and whether the other one knows the secret.

        Raises:
            FrameError: this is no challenge.
        """
        nonce, proofs = _fields(challenge, str, list)
        # A longer one could contain the begin of another HELLO, for which this proof would count.
        if len(nonce.encode()) != 2 * _NONCE_BYTES:
            raise FrameError("CHALLENGE with a nonce of another length")
        self._nonce = nonce
        is_proven = self._secret.is_proven(proofs, self._text("accept"))
        return codec.encode(Kind.PROOF, (self._secret.prove(self._text("connect")),)), is_proven

    def accepts(self, proof: Frame) -> bool:
        """Whether the connecting node knows the secret.

        Raises:
            FrameError: this is no proof.
        """
        if proof.kind is not Kind.PROOF:
            raise FrameError(f"the reply to CHALLENGE is {proof.kind.name}, not PROOF")
        (proofs,) = _fields(proof, list)
        return self._secret.is_proven(proofs, self._text("connect"))

    def _text(self, role: Literal["accept", "connect"]) -> bytes:
        return f"{role} {self._nonce} ".encode() + codec.encode_hello(Kind.HELLO, self.hello)


def _fields(frame: Frame, *types: type) -> list[Any]:
    if [type(value) for value in frame.head] != list(types):
        raise FrameError(f"{frame.kind.name} with other fields than {len(types)}")
    return frame.head


def names_host(encrypted: ssl.SSLObject | None, host: str) -> bool:
    """Whether the other side has a valid certificate with this host name or IP address."""
    certificate = encrypted.getpeercert() if encrypted else None
    names = cast("tuple[tuple[str, str], ...]", (certificate or {}).get("subjectAltName", ()))
    return any(_is_same_host(name, host) for _kind, name in names)


def _is_same_host(name: str, host: str) -> bool:
    try:
        return ip_address(name.strip()) == ip_address(host)
    except ValueError:
        host = host.lower()
        return name.lower() in {host, f"*.{host.partition('.')[2]}"}

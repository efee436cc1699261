"""The certificates and access rules that a server uses, for its status and its metrics."""

from ledgermq.base.net.tls.certificates import Certificate
from ledgermq.base.net.tls.contexts import ClientTls, ServerTls, TlsContext

from .acl.access import Access
from .bodies.route import CERTIFICATE_ENDS, HAS_ACCOUNTS, NOT_IN_EFFECT


class SecurityFiles:
    """Each call looks at the certificates' files, as a new connection does."""

    def __init__(self, access: Access, *sides: ServerTls | ClientTls | None) -> None:
        self._access = access
        self._contexts = [s.context for s in sides if s and isinstance(s.context, TlsContext)]

    def certificates(self) -> list[Certificate]:
        """Return the server's own certificates that are in use."""
        for context in self._contexts:
            context()
        return sorted({context.certificate for context in self._contexts if context.certificate})

    def status(self) -> dict[str, str]:
        """Return the keys for `mqadmin doctor`; empty ones are left out."""
        ends = [certificate.warning() for certificate in self.certificates()]
        problems = [context.files.problem for context in self._contexts]
        if self._access.files is not None and self._access.checks_files:
            problems.append(self._access.files.problem)
        accounts = ["true"] if self._access.enabled else []
        found = {CERTIFICATE_ENDS: ends, NOT_IN_EFFECT: problems, HAS_ACCOUNTS: accounts}
        return {k: "\n".join(sorted(set(texts) - {""})) for k, texts in found.items() if any(texts)}

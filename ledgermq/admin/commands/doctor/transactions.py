"""The findings about commits that came after the rollback of their transaction."""

from collections.abc import Iterator, Mapping

from ledgermq.remoting.headers.transaction import LateCommit

from .finding import Finding


def findings(address: str, status: Mapping[str, str]) -> Iterator[Finding]:
    """Yield the findings in a leader's status."""
    if messages := status.get(LateCommit.REFUSED.status_key):
        yield Finding(
            f"commits of transactions at {address} could not take effect",
            "The transactions had ended without a delivery: their sender or Java's proxy had"
            " rolled them back, a check committed too late, or there was no room to reopen them",
            messages,
            "Send each message again if its database transaction has committed. The brokers' logs"
            " name all of them",
        )
    if messages := status.get(LateCommit.OVERRULED.status_key):
        yield Finding(
            f"checks at {address} rolled back transactions that committed later",
            "The check takes a running transaction for a failed one. These messages are delivered,"
            " but a crash of their sender would have lost them",
            messages,
            'Use a fencing check: see docs/transactions.md, "TransactionProducer"',
        )

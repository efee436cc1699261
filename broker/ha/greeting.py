"""Proofs that a slave and its master share a secret, before the log is copied.

A master with a secret says so in its runtime information. A slave that has one too begins with
`GREETING` and its nonce. The master replies with its own nonce and its proofs, then the slave sends
its proofs, each in a line. What follows is RocketMQ's protocol, as without a secret.
"""

import asyncio
import secrets
from typing import Final, Literal

from ledgermq.base.net.tls.shared_secret import SharedSecret

from .protocol import ReplicationError

# In the place of the slave's first position in the log, which is never that high.
GREETING: Final = b"LMQSLAVE"


async def greet_master(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, secret: SharedSecret
) -> bool:
    """Prove to the master that this slave knows the secret; return whether the master does.

    Raises:
        ReplicationError, EOFError: the master did not reply with a proof.
    """
    nonce = secrets.token_hex(16)
    writer.write(GREETING + _line(nonce))
    theirs, *proofs = await _words(reader)
    writer.write(_line(*secret.prove(_text("slave", nonce, theirs))))
    return secret.is_proven(proofs, _text("master", nonce, theirs))


async def greet_slave(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, secret: SharedSecret
) -> bool:
    """The same for a master that has read `GREETING`."""
    (theirs,) = (await _words(reader))[:1]
    nonce = secrets.token_hex(16)
    writer.write(_line(nonce, *secret.prove(_text("master", theirs, nonce))))
    return secret.is_proven(await _words(reader), _text("slave", theirs, nonce))


def _text(role: Literal["master", "slave"], slave_nonce: str, master_nonce: str) -> bytes:
    return f"{role} {slave_nonce} {master_nonce}".encode()


def _line(*words: str) -> bytes:
    return " ".join(words).encode() + b"\n"


async def _words(reader: asyncio.StreamReader) -> list[str]:
    try:
        words = (await reader.readline()).decode("ascii").split()
    except ValueError as e:  # too long a line, or not ASCII
        raise ReplicationError("its proof cannot be read") from e
    if not words:
        raise ReplicationError("it sends no proof that it knows the secret")
    return words

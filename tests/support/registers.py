"""A state machine for tests of `Node` that notices repeated, reordered and stale entries."""

import json
from typing import NamedTuple

from ledgermq.dledger import Entry


class Command(NamedTuple):
    """One entry. Each command returns its register's former value.

    Attributes:
        session, number: identify the call; the numbers of a session rise in the order of its calls.
        op: "put" `a`; "add" `a`; "cas" from `a` to `b`; or "lead", a write with the token `a`.
    """

    session: str
    number: int
    op: str
    key: str = ""
    a: int = 0
    b: int = 0

    def encode(self) -> bytes:
        return json.dumps(self).encode()


class Registers:
    """Numbers by key.

    Attributes:
        seen: for each session, a bit for each applied number.
        count: the number of applied commands.
        wrong: the first entries that have broken a promise.
    """

    def __init__(self) -> None:
        self.values: dict[str, int] = {}
        self.seen: dict[str, int] = {}
        self.count = 0
        self.wrong: list[str] = []

    def apply(self, entry: Entry) -> int:
        session, number, op, key, a, b = json.loads(entry.data)
        if self.has(session, number):
            self._note(entry, "is applied twice")
        elif self.seen.get(session, 0) >> number:
            self._note(entry, "is applied after a later call")
        if op == "lead" and a != entry.term:
            self._note(entry, "has another leader's token")
        self.seen[session] = self.seen.get(session, 0) | 1 << number
        self.count += 1
        old = self.values.get(key, 0)
        self.values[key] = {"add": old + a, "cas": b if old == a else old}.get(op, a)
        return old

    def has(self, session: str, number: int) -> bool:
        return bool(self.seen.get(session, 0) >> number & 1)

    def _note(self, entry: Entry, what: str) -> None:
        self.wrong = [*self.wrong, f"entry {entry.index} {what}: {entry.data[:80]!r}"][:10]

    def snapshot(self) -> bytes:
        seen = {session: hex(bits) for session, bits in self.seen.items()}
        return json.dumps([self.values, seen, self.count, self.wrong]).encode()

    def restore(self, data: bytes) -> None:
        self.values, seen, self.count, self.wrong = json.loads(data)
        self.seen = {session: int(bits, 16) for session, bits in seen.items()}

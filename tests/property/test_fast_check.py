"""The check of the batched paths agrees with the handlers' check, while users and rules change."""

import json
from collections import Counter
from random import Random
from typing import Any

import pytest

from ledgermq.base.errors import LedgerMQError
from ledgermq.compiled import PAIRS
from ledgermq.remoting import frame
from ledgermq.remoting.acl import guard
from ledgermq.remoting.acl.access import Access
from ledgermq.remoting.acl.credentials import Credentials
from ledgermq.remoting.acl.fast_check import FastCheck
from ledgermq.remoting.acl.rules import Account, Policy, Rule, Rules
from ledgermq.remoting.acl.user_table import UserTable
from ledgermq.remoting.acl.users import User
from ledgermq.remoting.acl.white_addresses import WhiteAddresses
from ledgermq.remoting.codes import RequestCode, permission_of
from ledgermq.remoting.forwarding import FORWARDING_FIELDS
from ledgermq.remoting.names import TRACE_TOPIC
from tests.support.users import INNER

PURE = next((pair.pure for pair in PAIRS if pair.twin is FastCheck), FastCheck)
NAMES = ["ann", 'b"öb', "of-file"]
SECRETS = ["one", "one", "one", "zwö" * 30]
REMOTES = ["10.0.0.1:5", "10.0.0.2:5"]
TOPICS = ["a", "a", "a", "ab", "", "%RETRY%g", "%RETRY%g_a", TRACE_TOPIC]
RESOURCES = ["*", "*", "Topic:a", "Topic:a*", "Group:g", "Group:h"]
BATCHED = [310, 310, 320, 11, 11, 361, 200_050, 200_051, 15]
TEXTS = ["", "0", "K\x01v\x02", 'a"\\/<\n', "é键\U0001f600"]
# Replacements that make a header invalid, or let two parsers read different fields.
DAMAGE = [
    (b'"b"', b'"b":"a","b"'), (b'"b"', b'"\\u0062"'), (b'"topic"', b'"topic":"a","topic"'),
    (b'"code"', b'"code":17,"code"'), (b'"opaque"', b'"code":17,"opaque"'), (b'"0"', b"0"),
    (b'"opaque"', b'"extFields":{"b":"x"},"opaque"'), (b'"a"', b'"\\u0061"'), (b'"0"', b"null"),
    (b'"Signature"', b'"Signature":"","Signature"'), (b'="', b'"'), (b'="', b'=="'), (b"}", b""),
    (b'"AccessKey"', b'"AccessKey":"nodes","AccessKey"'), (b'""', b'"\\ud800"'), (b'""', b'"\xff"'),
]  # fmt: skip


@pytest.fixture(
    params=["pure", *(pytest.param(k, marks=pytest.mark.compiled) for k in ("OpenSSL", "hmac"))]
)
def build(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Any:
    """Each version of `FastCheck`; the compiled one has two ways to an HMAC."""
    if request.param == "hmac":
        monkeypatch.setattr("ledgermq.compiled._mac.CALLS_OPENSSL", False)
    return PURE if request.param == "pure" else FastCheck


class World:
    """A guard whose users, files and owners of retry topics change."""

    def __init__(self, seed: int) -> None:
        self.rng = Random(seed)
        self.users: dict[str, User] = {}
        self.rules, self.owners = Rules(), ["g"]
        table = UserTable(True, bool(seed % 5), INNER, stored=self.users) if seed % 4 else None
        self.guard = guard.AccessGuard(lambda: self.rules, table)
        self.guard.retry_owners = lambda _topic: self.owners

    def change(self) -> None:
        rng, name = self.rng, self.rng.choice(NAMES)
        rules = [
            Rule(
                rng.choice(RESOURCES),
                rng.choice((["Pub"], ["Sub"], ["All"])),
                rng.choice(("Allow", "Allow", "Allow", "Deny")),
                rng.choice(([], [], ["10.0.0.1"])),
            )
            for _ in range(rng.randrange(5))
        ]
        secret, is_super, chance = rng.choice(SECRETS), rng.random() < 0.2, rng.random()
        if chance < 0.1:
            self.users.pop(name, None)
        elif chance < 0.25:
            self.owners = rng.sample("gh", rng.randrange(3))
        elif chance < 0.5:
            white = [WhiteAddresses(["10.0.0.2"] * (rng.random() < 0.15)) for _ in range(2)]
            policy = None if is_super else Policy(rules)
            account = Account(Credentials(name, secret), policy, white=white[0], is_from_file=True)
            self.rules = Rules({name: account}, white[1])
        else:
            self.users[name] = User(name, secret, is_super, rng.random() < 0.85, rules)

    def request(self) -> tuple[bytes, bool]:
        """Return a frame, and whether the batched paths must serve it if it is allowed."""
        rng = self.rng
        fields = {name: rng.choice(TEXTS) for name in rng.sample(["a", "bb", "i", "Z"], 2)}
        for name, values in (("b", TOPICS), ("topic", TOPICS), ("consumerGroup", ["g", "h", ""])):
            if rng.random() < 0.9:
                fields[name] = rng.choice(values)
        added = {"lmqHop": "1", "lmqClient": rng.choice(REMOTES), "lmqAccount": rng.choice(NAMES)}
        added = dict(rng.sample(sorted(added.items()), rng.choice((0, 0, 0, 0, 0, 1, 3, 3))))
        keys = Credentials(rng.choice(NAMES), rng.choice(SECRETS))
        if added and rng.random() < 0.6:
            keys = INNER
        code = rng.choice([*BATCHED, *BATCHED, 17, 10])
        body = rng.randbytes(rng.choice((0, 5, 300)))
        is_usual = code in BATCHED
        if added and rng.random() < 0.2:  # by a node that checks nothing yet
            keys.sign_fields(fields, body)
            fields, is_usual = fields | added, False
        else:
            fields |= added
            keys.sign_fields(fields, body)
        fields = dict(rng.sample(sorted(fields.items()), len(fields)))
        if rng.random() < 0.05:
            del fields[rng.choice(sorted(fields))]
        header = json.dumps(
            {"code": code, "extFields": fields, "language": "JAVA", "opaque": 7},
            ensure_ascii=rng.random() < 0.5,
            separators=rng.choice(((",", ":"), (", ", ": "))),
        ).encode()
        if rng.random() < 0.1:
            header, is_usual = header.replace(*rng.choice(DAMAGE), 1), False
        return frame.json_frame(header + rng.choice((b"", b"\n")), body)[4:], is_usual

    def accepts(self, remote: str, data: bytes) -> bool:
        """Whether the handlers' check accepts a frame without a change of its fields."""
        try:
            command = frame.decode(data)
            before = dict(command.ext)
            self.guard.check(remote, command)
        except LedgerMQError:
            return False
        return command.ext == before


@pytest.mark.parametrize("seeds", [10, pytest.param(200, marks=pytest.mark.thorough)])
def test_both_checks_agree(build: Any, seeds: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(guard, "FastCheck", build)
    outcomes = Counter[bool]()
    for seed in range(seeds):
        world = World(seed)
        rng, requests = world.rng, [world.request() for _ in range(30)]
        for _ in range(25):
            world.change()
            # The same requests come again, so most find a grant from before the change.
            for whole, is_usual in rng.sample(requests, 20):
                remote, data = rng.choice(REMOTES), bytearray(whole)
                if is_changed := rng.random() < 0.2:
                    at = rng.choice((-1, rng.randrange(min(len(data), 250))))
                    data[at] ^= 1 << rng.randrange(8)
                admitted = world.guard.fast.admits(remote, bytes(data))
                if is_usual and not is_changed:
                    assert admitted == world.accepts(remote, whole), (seed, remote, whole)
                    outcomes[admitted] += 1
                elif admitted and _is_decodable(bytes(data)):
                    assert world.accepts(remote, bytes(data)), (seed, remote, data)
    assert min(outcomes[True], outcomes[False]) > 30 * seeds


def _is_decodable(data: bytes) -> bool:
    """The batched paths check the rest of a header themselves, such as the type of the opaque."""
    try:
        frame.decode(data)
    except LedgerMQError:
        return False
    return True


def test_frames_are_signed_like_a_forwarded_command(build: Any) -> None:
    world, access = World(1), Access(users=UserTable(authenticates=True, inner=INNER))
    check = build(None, Rules, access.users)
    requests = [data for data, is_usual in (world.request() for _ in range(300)) if is_usual]
    requests = [data for data in requests if FORWARDING_FIELDS.isdisjoint(frame.decode(data).ext)]
    joined = b"".join(len(data).to_bytes(4) + data for data in requests)
    vouched = frame.CommandDecoder().feed(check.vouch(INNER, joined))
    assert len(vouched) > 100
    for data, got in zip(requests, vouched, strict=True):
        wanted = frame.decode(data)
        access.vouch(wanted)
        assert (got.code, got.opaque, got.ext, got.body) == (
            wanted.code, wanted.opaque, wanted.ext, wanted.body,
        )  # fmt: skip


def test_no_audited_request_bypasses_the_handlers() -> None:
    assert set(map(RequestCode, BATCHED)) == guard._BATCHED
    assert not any(permission_of(code).is_audited for code in BATCHED)

"""Versioned users: merges, deletions, and users that were stored without versions."""

from functools import reduce

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledgermq.broker.state import user_records, user_store
from ledgermq.broker.state.metadata import Metadata
from ledgermq.broker.state.metadata_format import encode_op
from ledgermq.broker.state.parts.users import UserMerge, UserPut
from ledgermq.broker.state.user_records import (
    CONFIGURED,
    DELETED,
    ENABLED,
    PASSWORD,
    UserRecord,
    creation,
    rule_deletion,
    rule_writes,
)
from ledgermq.broker.state.user_store import UserStore
from ledgermq.remoting.acl.rules import Rule
from ledgermq.remoting.acl.users import User

NOTHING = UserRecord("u", {})
CUSTOM = Rule("Topic:a", ["All"], "Deny")
DEFAULT = Rule("Topic:*", ["Pub"], policy_type="Default")
CREATE = creation(User("u", "p", rules=[CUSTOM, DEFAULT]))
DELETE, DISABLE = {DELETED: None}, {ENABLED: False}
WRITES = [
    *(CREATE, DELETE, DISABLE, {ENABLED: True}, {PASSWORD: "q"}),
    *(rule_writes([Rule("Topic:a", ["Pub"])]), rule_writes([DEFAULT])),
    *(rule_deletion("Topic:a", None), rule_deletion(None, "Default"), rule_deletion(None, None)),
]


def merged(*writes):
    """The record after these writes, each made without knowledge of the earlier ones."""
    changes = [NOTHING.change(one, 10 + at) for at, one in enumerate(writes)]
    return reduce(UserRecord.merged, changes, NOTHING)


@given(st.lists(st.tuples(st.sampled_from(WRITES), st.integers(10, 14)), max_size=8), st.data())
def test_brokers_agree_whatever_the_order_and_grouping(rows, data) -> None:
    changes = [NOTHING.change(*row) for row in rows]
    shuffled = data.draw(st.permutations(changes + changes[:2]))
    cut = data.draw(st.integers(0, len(shuffled)))
    one, other = (reduce(UserRecord.merged, p, NOTHING) for p in (shuffled[:cut], shuffled[cut:]))
    whole = reduce(UserRecord.merged, changes, NOTHING)
    assert one.merged(one.news_in(other)) == other.merged(one) == whole
    assert not whole.news_in(one).cells


def test_later_changes_of_a_stale_broker_undo_no_disable_and_no_deletion() -> None:
    later = ({PASSWORD: "q"}, rule_writes([Rule("Topic:b", ["Pub"])]))
    user = merged(CREATE, DISABLE, *later).user
    assert (user.enabled, user.password, len(user.rules)) == (False, "q", 3)
    deleted = merged(CREATE, DELETE, *later)
    assert deleted.user is None
    again = deleted.merged(deleted.change(creation(User("u", "new")), 20))
    assert again.user == User("u", "new")


@pytest.mark.parametrize(
    ("resource", "policy_type", "kept"),
    [
        (None, "Default", [CUSTOM]),
        (None, "Custom", [DEFAULT]),
        (None, None, []),
        ("Topic:a", None, [DEFAULT]),
        ("Topic:*", None, [CUSTOM, DEFAULT]),
    ],
)
def test_deletion_of_rules(resource, policy_type, kept) -> None:
    assert merged(CREATE, rule_deletion(resource, policy_type)).user.rules == kept


def test_users_without_versions_reach_only_brokers_that_never_had_any() -> None:
    old, new = UserStore(), UserStore()
    old.put("u", User("u", "changed"))
    new.merge(NOTHING.change(creation(User("u", "of the configuration")), CONFIGURED))
    old.merge(old.record("u").change(DISABLE, 10))
    assert old.has_older_users()
    assert NOTHING.merged(old.record("u").as_received(takes_copies=False)).user is None
    new.merge(old.record("u").as_received(takes_copies=True))
    assert new.users == {"u": User("u", "changed", enabled=False)}
    assert not new.has_older_users()


def test_oldest_tombstones_are_dropped(monkeypatch) -> None:
    monkeypatch.setattr(user_store, "MAX_DELETED_USERS", 2)
    monkeypatch.setattr(user_records, "MAX_DELETED_RULES", 1)
    store = UserStore()
    store.merge(merged(CREATE, *(rule_deletion(f"Topic:{n}", None) for n in "xy")))
    for name, version in (("a", 12), ("b", 11), ("c", 13)):
        store.merge(UserRecord(name, {}).change(DELETE, version))
    assert [name for _, name in store.changed_after(0)] == ["u", "a", "c"]
    assert [k for k, c in store.records["u"].cells.items() if c.value is None] == ["Custom Topic:y"]


def test_snapshot_keeps_versions_tombstones_and_users_without_versions() -> None:
    metadata, restored = Metadata(), Metadata()
    metadata.apply(0, 1, encode_op(UserPut(User("old", "p"))))
    assert b"user.records" not in metadata.dump(), "an earlier release can read it"
    for index, change in enumerate((merged(CREATE), UserRecord("x", {}).change(DELETE, 10)), 1):
        metadata.apply(index, 1, encode_op(UserMerge(change)))
    restored.restore(metadata.dump())
    assert restored.users == metadata.users
    assert restored.user_store.records == metadata.user_store.records
    assert restored.fingerprint() == metadata.fingerprint()

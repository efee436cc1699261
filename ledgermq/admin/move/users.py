"""Copies users and their rules to a new broker."""

from collections.abc import Sequence

from ledgermq.admin.cluster.facts import Broker
from ledgermq.client.admin import users
from ledgermq.client.admin.session import Session
from ledgermq.client.admin.users import Change

from .copying import Plan


async def copy_users(
    session: Session,
    sources: Sequence[Broker],
    target: Broker,
    plan: Plan,
    *,
    may_be_stale: bool = False,
) -> None:
    """Create the missing users and rules at a new broker, and note the outcome in `plan`.

    A user that the new broker has with other values or other rules is kept: an operator may have
    changed it there since an earlier copy. If the sources `may_be_stale`, what it has deleted stays
    deleted, too.
    """
    # Of brokers that have the same user, the first one counts.
    homes = {name: broker.address for broker in reversed(sources) for name in broker.users}
    rules = {address: await users.list_rules(session, address) for address in set(homes.values())}
    for address in target.user_stores if homes else ():
        with plan.recording_rejection(f"the users at {address}"):
            known = {user.username for user in await users.list_users(session, address)}
            known_rules = await users.list_rules(session, address)
            for name, home in sorted(homes.items()):
                wanted, existing = rules[home].get(name, []), known_rules.get(name, [])
                with plan.recording_rejection(f"user {name}"):
                    if await users.get_user(session, home, name) is None:
                        continue  # deleted meanwhile
                    if name not in known:
                        user = await users.user_to_copy(session, home, name)
                        creation = Change.put_user(name, user, is_new=True, is_copy=may_be_stale)
                        await session.call_broker(address, *creation)
                        if await users.get_user(session, address, name) is None:
                            continue
                        plan.users.add(name)
                    elif not await _is_same(session, name, home, address):
                        plan.different.append(f"user {name}")
                        continue
                    if wanted and not existing:
                        change = Change.put_rules(name, wanted, is_copy=may_be_stale)
                        await session.call_broker(address, *change)
                    elif not users.same_rules(wanted, existing):
                        plan.different.append(f"the rules of user {name}")


async def _is_same(session: Session, name: str, one: str, other: str) -> bool:
    """Compare a user at two brokers; the passwords too, if a Super user asks."""
    return await users.get_user(session, one, name) == await users.get_user(session, other, name)

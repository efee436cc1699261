"""The users of the runs that check them, and a client whose sends and pulls must all fail."""

import asyncio
from random import Random
from typing import TYPE_CHECKING

from ledgermq.remoting.acl.credentials import Credentials
from ledgermq.remoting.acl.rules import Rule
from ledgermq.remoting.codes import ResponseCode
from tests.sim.invariants import require
from tests.support.requests import pull_request, send_request
from tests.support.users import SHOP, WITH_USERS, create_user, put_rules

from .client import Client
from .marks import Mark

if TYPE_CHECKING:
    from .group import Group

CHECKS_USERS = WITH_USERS | {"init_authentication_user": None}
_WITHOUT_RULES = Credentials("guest", "guest-password")
_BODY = b"of an intruder"


async def create_users(admin: Client) -> None:
    """Create the user of producers and consumers, and one without rights."""
    rules = put_rules(SHOP.access_key, Rule("*", ["All"]))
    for command in (create_user(_WITHOUT_RULES), create_user(SHOP), rules):
        while (await admin.call(command.code, command.ext, command.body)).code:  # noqa: ASYNC110
            await asyncio.sleep(0.1)


async def intrude(group: Group, rng: Random, topic: str) -> None:
    """Send and pull with a wrong password, and without rights, until the task is cancelled."""
    wrong = Credentials(SHOP.access_key, "guessed")
    clients = [Client(group, rng, keys) for keys in (wrong, _WITHOUT_RULES)]
    while True:
        command = rng.choice((send_request(topic, _BODY), pull_request(topic, 0)))
        reply = await rng.choice(clients).call(command.code, command.ext, command.body)
        is_refused = reply.code != ResponseCode.SUCCESS and _BODY not in group.truth.by_body
        require(is_refused, "no_access_without_rights", f"request {command.code} was served")
        group.marks[Mark.INTRUDER_REFUSED] += reply.code == ResponseCode.NO_PERMISSION
        await asyncio.sleep(rng.uniform(0, 0.5))

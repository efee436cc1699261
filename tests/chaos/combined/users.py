"""Changes users, and checks that every broker group decides as the successful commands say."""

from dataclasses import dataclass
from random import Random

from ledgermq.remoting.acl.credentials import Credentials
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import request
from tests.support.cluster import CLUSTER_NAME

from .site import Site, eventually

_NAMES = ("ann", "bob")
_CONVERGE_S = 30


@dataclass
class _Expected:
    password: str = "none"
    exists: bool = False
    enabled: bool = False
    has_rule: bool = False


class Users:
    """The users that a run changes; the load has another one."""

    def __init__(self, site: Site, rng: Random) -> None:
        self._site = site
        self._rng = rng
        self._expected = {name: _Expected() for name in _NAMES}

    async def create(self) -> None:
        """Create all, each with its rule."""
        for name in _NAMES:
            await self._create(name)

    async def _create(self, name: str) -> str:
        self._expected[name] = _Expected("first", exists=True, enabled=True, has_rule=True)
        await self._run(f"createUser -u {name} -p first")
        return await self._run(f"createAcl -s User:{name} -r Topic:* -a Get -d Allow")

    async def change(self) -> str:
        """Make one change; return the command's output."""
        name = self._rng.choice(_NAMES)
        user, kind = self._expected[name], self._rng.randrange(4)
        if not user.exists:
            return await self._create(name)
        if kind == 0:
            user.exists, line = False, f"deleteUser -u {name} --yes"
        elif kind == 1:
            user.enabled = not user.enabled
            line = f"updateUser -u {name} -s {'enable' if user.enabled else 'disable'}"
        elif kind == 2:
            user.password = f"p{self._rng.randrange(10**6)}"
            line = f"updateUser -u {name} -p {user.password}"
        else:
            user.has_rule = not user.has_rule
            verb, more = ("create", "-a Get -d Allow") if user.has_rule else ("delete", "--yes")
            line = f"{verb}Acl -s User:{name} -r Topic:* {more}"
        return await self._run(line)

    async def _run(self, line: str) -> str:
        return await self._site.mqadmin(f"{line} -c {CLUSTER_NAME}")

    async def check(self) -> None:
        """Wait until every group serves exactly the users that it should."""
        await eventually("access", self._problem, _CONVERGE_S)

    def _problem(self) -> str:
        for group in self._site.groups:
            for name, user in self._expected.items():
                question = request(RequestCode.GET_MAX_OFFSET, {"topic": "TBW102", "queueId": "0"})
                reply = self._site.ask(group, Credentials(name, user.password), question)
                is_allowed = user.exists and user.enabled and user.has_rule
                code = ResponseCode.SUCCESS if is_allowed else ResponseCode.NO_PERMISSION
                if reply is None or reply.code != code:
                    return (
                        f"{group} responds {reply and (reply.code, reply.remark)} to {name}, {user}"
                    )
        return ""

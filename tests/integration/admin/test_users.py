"""mqadmin's commands, `Admin`'s calls, doctor and `ledgermq move` for users, on real brokers."""

import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import NamedTuple

import pytest

from ledgermq import Admin, AdminError, Rule, UserSettings, WrongType
from ledgermq.admin.move.command import move
from ledgermq.admin.mqadmin import cli
from ledgermq.remoting.acl.credentials import Credentials
from ledgermq.remoting.codes import RequestCode as Code
from ledgermq.remoting.command import response
from tests.support import until
from tests.support.brokers import CLUSTER, Brokers
from tests.support.standalone import StandaloneBroker
from tests.support.users import ROOT, WITH_USERS

from .conftest import Result, run_command
from .test_move_commands import answers

AT = f"-c {CLUSTER}"


class Site(NamedTuple):
    """A group, its name server, and its leader's address."""

    group: Brokers
    name_server: str
    leader: str

    async def run(self, line: str, stdin: str | None = None, code: int = 0) -> Result:
        """Run mqadmin."""
        result: Result = await run_command(cli, *line.split(), "-n", self.name_server, input=stdin)
        assert result.code == code, result
        return result


@pytest.fixture
async def site(
    request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[Site]:
    monkeypatch.setenv("LEDGERMQ_ACCESS_KEY", ROOT.access_key)
    monkeypatch.setenv("LEDGERMQ_SECRET_KEY", ROOT.secret_key)
    nodes = getattr(request, "param", 1)
    async with Brokers(tmp_path, nodes=nodes, name_servers=1, **WITH_USERS) as group:
        leader = await group.leader()
        await until(lambda: all(app.metadata.users for app in group.apps.values()))
        found = Site(group, await group.name_server(), leader.config.address)
        await registered(found, nodes)
        yield found


async def registered(site: Site, count: int) -> None:
    async def is_complete() -> bool:
        async with Admin(site.name_server) as admin:
            return await admin.topics() != [] and len(addresses()) == count

    def addresses() -> set[str]:
        table = site.group.name_servers[0].server.table.cluster_info().broker_addr_table
        return {address for broker in table.values() for address in broker.broker_addrs.values()}

    await until(is_complete, what="the registrations")


@pytest.mark.parametrize("site", [3], indirect=True)
async def test_commands_print_what_upstream_prints(site: Site) -> None:
    addresses = sorted(app.config.address for app in site.group.apps.values())

    async def change(line: str, what: str, stdin: str | None = None) -> None:
        result = await site.run(f"{line} {AT}", stdin)
        assert sorted(result.lines) == [f"{what} to {address} success." for address in addresses]

    await change("createUser -u shop -p -", "create user", "from stdin\n")
    await change("updateUser -u shop -s disable", "update user")
    await change("createAcl -s User:shop -r Topic:shop*,Group:g -a Pub,Sub -d Allow", "create acl")
    await change("updateAcl -s User:shop -r Group:g -a sub -d deny -i 10.0.0.0/8", "update acl")
    head = f"{'#UserName':18}{'#Password':24}{'#UserType':24}{'#UserStatus':22}"
    assert (await site.run(f"getUser {AT} -u shop")).lines == [
        head,
        f"{'shop':18}{'from stdin':24}{'Normal':24}{'disable':22}",
    ]
    assert (await site.run(f"listUser {AT} -f sh")).lines == [
        head,
        f"{'shop':18}{'null':24}{'Normal':24}{'disable':22}",
        f"get user from {site.leader} success.",
    ]
    rules = [
        "#Subject #PolicyType #Resource #Actions #SourceIp #Decision",
        "User:shop Custom Topic:shop* [Pub, Sub] null Allow",
        "User:shop Custom Group:g [Sub] [10.0.0.0/8] Deny",
    ]
    for line, shown in (("getAcl -s User:shop", rules), ("listAcl -r Topic", rules[:2])):
        assert [" ".join(row.split()) for row in (await site.run(f"{line} {AT}")).lines] == shown
    await change("deleteAcl -s User:shop -r Topic:shop*", "delete acl")
    assert [r["resource"] for r in (await site.run(f"listAcl {AT} --json")).json] == ["Group:g"]
    refused = await site.run(f"createAcl {AT} -s User:shop -r * -a Write -d Allow", code=1)
    assert "the action 'Write' is unknown" in refused.err
    assert "exactly one" in (await site.run(f"deleteAcl {AT} -s User:shop -r ,", code=2)).err
    await change("deleteUser -u shop", "delete user")
    assert "has no user shop" in (await site.run(f"getUser {AT} -u shop")).err


async def test_admin_calls(site: Site) -> None:
    rules = [Rule("Topic:shop*", ["Pub"]), Rule("*", ["Get"], "Deny", ["::1"], "Default")]
    async with Admin(site.name_server) as admin:
        await admin.create_user("shop", "p")
        await admin.set_rules("shop", rules)
        await admin.update_user("shop", enabled=False)
        assert await admin.users() == {
            "root": UserSettings(is_super=True),
            "shop": UserSettings(enabled=False),
        }
        assert await admin.rules("shop") == rules
        await admin.delete_rules("shop", "*", policy_type="Default")
        assert await admin.rules("shop") == rules[:1]
        with pytest.raises(WrongType, match="list"):
            await admin.set_rules("shop", [Rule("*", "Pub")])
        await admin.delete_user("shop")
        with pytest.raises(AdminError, match="User:shop is not exist"):
            await admin.rules("shop")


async def test_check_acl_names_the_rule_that_decides(site: Site) -> None:
    async with Admin(site.name_server) as admin:
        await admin.create_user("shop", "p")
        await admin.set_rules(
            "shop",
            [
                Rule("Topic:shop*", ["Pub", "Sub"]),
                Rule("Topic:shop-us", ["Pub"], "Deny", ["10.0.0.0/8", "fd00::/8"]),
                Rule("Group:stock", ["Sub"], policy_type="Default"),
            ],
        )
    denied = "Deny the Custom rule Deny Pub on Topic:shop-us from 10.0.0.0/8,fd00::/8"
    for question, answer in (
        (
            "shop Topic:shop-us Pub 11.0.0.1",
            "Allow the Custom rule Allow Pub,Sub on Topic:shop*",
        ),
        ("shop Topic:shop-us pub 10.1.1.1", denied),
        ("shop Topic:shop-us Pub fd00::1", denied),
        ("shop Topic:%RETRY%stock Sub ::1", "Allow the Default rule Allow Sub on Group:stock"),
        ("shop Topic:bills Get ::1", "Deny no rule matches Get on Topic:bills"),
        ("shop Topic:RMQ_SYS_TRACE_TOPIC Pub ::1", "Allow traces need no rule"),
        ("root Group:any Delete ::1", "Allow root is a Super user"),
        ("gone Topic:a Pub ::1", "Deny User:gone is not found."),
    ):
        line = "checkAcl {} -s User:{} -r {} -a {} -i {}".format(AT, *question.split())
        result = await site.run(line, code=int(answer.startswith("Deny")))
        assert " ".join(result.lines[1].split()) == f"{site.leader} {answer}"
    for several in ("Topic:s*", "Topic:shop,Group:other"):
        wrong = await site.run(f"checkAcl {AT} -s User:shop -r {several} -a Sub -i ::1", code=1)
        assert "is not one resource" in wrong.err


async def test_doctor_finds_a_master_with_other_credentials_and_copy_fills_it(
    site: Site, tmp_path: Path
) -> None:
    await site.run(f"createUser {AT} -u shop -p secret")
    await site.run(f"createAcl {AT} -s User:shop -r Topic:a -a Pub -d Allow")
    place = {"namesrv_addr": (site.name_server,), "broker_cluster_name": CLUSTER}
    other = {"inner_client_authentication_credentials": Credentials("others", "their-password")}
    async with StandaloneBroker(tmp_path, **place, **WITH_USERS | other) as master:
        await registered(site, 2)
        apps = master.app, site.group.apps["n0"]
        await until(lambda: all(a.metadata.users and a.requests.user_sync.problem for a in apps))
        way = f"-f {site.leader} -t {master.app.config.address}"

        async def findings() -> list[str]:
            result = await run_command(cli, "doctor", "--json", "-n", site.name_server)
            return [f["evidence"] for f in result.json if "users" in f["problem"]][2:]

        assert "do not arrive" in (await run_command(cli, "doctor", "-n", site.name_server)).out
        assert await findings() == ["shop is missing"]
        copied = await site.run(f"copyUser {way} -u shop")
        assert copied.lines == [
            f"copy user of shop from {site.leader} to {master.app.config.address} success."
        ]
        assert await findings() == ["shop has other rules"]
        assert "copy acl of User:shop from" in (await site.run(f"copyAcl {way}")).out
        assert await findings() == []
        await site.run(f"updateUser {AT} -u shop -s disable")
        assert master.app.metadata.users == site.group.apps["n0"].metadata.users


async def test_slave_stores_its_own_users(site: Site, tmp_path: Path) -> None:
    place = {"namesrv_addr": (site.name_server,), "broker_cluster_name": CLUSTER, **WITH_USERS}
    async with (
        StandaloneBroker(tmp_path / "m", **place) as master,
        StandaloneBroker(tmp_path / "s", broker_role="SLAVE", broker_id=1, **place) as slave,
    ):
        await registered(site, 3)
        await until(lambda: master.app.metadata.users and slave.app.metadata.users)
        assert len((await site.run(f"createUser {AT} -u shop -p secret")).lines) == 3
        await slave.restart(kill=True)
        assert slave.app.metadata.users == master.app.metadata.users


async def test_move_copies_users_and_keeps_later_changes(site: Site, make_broker) -> None:
    users = {
        name: {
            "username": name,
            "password": f"{name}-pw",
            "userType": "Normal",
            "userStatus": status,
        }
        for name, status in (("shop", "enable"), ("left", "disable"))
    }
    entry = {"resource": "Topic:Orders", "actions": ["Pub"], "decision": "Allow"}
    acls = [{"subject": "User:shop", "policies": [{"policyType": "Custom", "entries": [entry]}]}]

    def body(value: object) -> object:
        return response(0, body=json.dumps(value).encode())

    java = await make_broker()
    java.answers |= answers() | {
        Code.AUTH_LIST_USER: lambda _: body(list(users.values())),
        Code.AUTH_GET_USER: lambda command: body(users[command.ext["username"]]),
        Code.AUTH_LIST_ACL: lambda _: body(acls),
    }
    await java.register(site.name_server, name="broker-a")
    look = await run_command(move, "look", "-n", site.name_server)
    assert "users left, shop" in look.out
    copy = ("copy", "-n", site.name_server, "--pause", "0")
    first = await run_command(move, *copy)
    assert (first.code, "2 users" in first.out) == (0, True), first
    stored = site.group.apps["n0"].metadata.users
    assert (stored["shop"].password, stored["left"].enabled) == ("shop-pw", False)
    assert stored["shop"].rules == [Rule("Topic:Orders", ["Pub"])]
    await site.run(f"updateUser -b {site.leader} -u shop -s disable")
    again = await run_command(move, *copy)
    assert "which were kept: user shop" in again.err
    assert not stored["shop"].enabled
    assert "-pw" not in "".join(r.out + r.err for r in (look, first, again))
    java.answers[Code.AUTH_LIST_USER] = lambda _: response(16, "no permission")
    assert (await run_command(move, *copy)).code == 1, "users are never skipped silently"

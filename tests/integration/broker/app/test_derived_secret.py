"""With accounts, the nodes of a group derive a secret from their inner credentials."""

import pytest

from ledgermq.remoting.acl.credentials import Credentials
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from tests.support import until
from tests.support.brokers import Brokers
from tests.support.requests import topic_request

OLD, NEW = Credentials("servers", "the-old-password"), Credentials("servers", "the-new-password")
INNER = "inner_client_authentication_credentials"
USERS = {"authentication_enabled": True, INNER: OLD}
NO_SECRET = "n2: it does not know the group's secret. Set innerClientAuthenticationCredentials"


async def restart(group, name, **settings):
    await group.stop(name)
    group._more = settings
    return await group.start(name)


async def commit_everywhere(group, topic, keys=OLD):
    """Create a topic through a follower, and wait until all nodes have it."""
    command = topic_request(topic, 1)
    keys.sign(command)
    assert (await group.ask((await group.followers())[0], command)).code == 0
    await until(lambda: all(topic in app.metadata.topics for app in group.apps.values()))


def closed(folder):
    return sorted(path.parent.name for path in folder.glob("*/peer-secret-enforced"))


async def test_a_new_group_refuses_a_node_without_keys_at_once(tmp_path, caplog):
    """Masters, and nodes with an empty store, demand the derived secret from their start."""
    async with Brokers(tmp_path, nodes=3, started=2, **USERS) as group:
        group._more = {}
        await group.start("n2")
        await until(lambda: NO_SECRET in caplog.text, what="the refusal")
        assert not any(app.node.ready for app in group.apps.values())


async def test_a_running_group_closes_when_all_members_have_proved_the_secret(tmp_path, caplog):
    async with Brokers(tmp_path, nodes=3) as group:
        await group.leader()
        for name in ("n0", "n1"):
            await restart(group, name, **USERS)
        await until(lambda: "n2 takes part although it has not proved" in caplog.text)
        assert closed(tmp_path) == []
        await restart(group, "n2", **USERS)
        await until(lambda: closed(tmp_path) == ["n0", "n1", "n2"], what="the marks")
        await group.stop("n2")
        await restart(group, "n0", **USERS)
        caplog.clear()
        group._more = {}
        await group.start("n2")
        await until(lambda: NO_SECRET in caplog.text, what="the refusal")
        assert "takes part although" not in caplog.text
        await restart(group, "n0", **USERS, peer_auth_mode="permissive")
        await until(lambda: "n2 takes part although" in caplog.text)
        assert "n0" not in closed(tmp_path), "so an upgrade after a rollback waits again"


@pytest.mark.thorough
@pytest.mark.parametrize("new", [NEW, Credentials("renamed", NEW.secret_key)])
async def test_the_inner_credentials_change_node_by_node(tmp_path, new):
    async with Brokers(tmp_path, nodes=3, **USERS) as group:
        steps = [(OLD, new, OLD), (new, OLD, OLD), (new, None, new)]
        for number, (inner, accepted, operator) in enumerate(steps):
            for name in group.peers:
                settings = USERS | {INNER: inner, "inner_accepted_credentials": accepted}
                await restart(group, name, **settings)
                await commit_everywhere(group, f"T{number}{name}", operator)
        question = request(RequestCode.GET_BROKER_RUNTIME_INFO)
        OLD.sign(question)
        assert (await group.ask(group.apps["n0"], question)).code == 16


@pytest.mark.thorough
async def test_a_group_changes_to_a_file_node_by_node(tmp_path):
    (secret := tmp_path / "peer.secret").write_text("5" * 32)
    async with Brokers(tmp_path, nodes=3, **USERS) as group:
        for mode in ("permissive", "enforcing"):
            for name in group.peers:
                await restart(group, name, **USERS, peer_secret_file=secret, peer_auth_mode=mode)
                await commit_everywhere(group, f"{mode}-{name}")

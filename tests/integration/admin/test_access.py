"""mqadmin's commands for accounts, at a group and a name server that check them."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from ledgermq.admin.mqadmin import cli
from tests.support.access import ADMIN, APP, write_rules
from tests.support.brokers import CLUSTER, HOST, Brokers, start_name_server

Run = Callable[..., Awaitable[Result]]


@pytest.fixture
async def run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Run]:
    """Runs mqadmin with an administrator's keys; the servers share no files."""
    monkeypatch.setenv("LEDGERMQ_ACCESS_KEY", ADMIN.access_key)
    monkeypatch.setenv("LEDGERMQ_SECRET_KEY", ADMIN.secret_key)
    write_rules(tmp_path / "names")
    server = await start_name_server(tmp_path / "names", acl=True)
    address = f"{HOST}:{server.port}"
    conf = write_rules(tmp_path / "broker")
    async with Brokers(tmp_path, acl_enable=True, file=conf, namesrv_addr=(address,)) as group:
        group.name_servers.append(server)
        await group.name_server()

        async def mqadmin(line: str, stdin: str | None = None) -> Result:
            words = [*line.split(), "-n", address]
            return await asyncio.to_thread(CliRunner().invoke, cli, words, input=stdin)

        yield mqadmin


async def test_an_account_is_made_changed_and_deleted_everywhere(run: Run, tmp_path: Path) -> None:
    made = await run(
        f"updateAclConfig -c {CLUSTER} -a newcomer -s - -t T=PUB,U=SUB", "new-secret\n"
    )
    assert made.output.count("create or update plain access config to") == 2, made.output
    for folder in ("names", "broker"):
        assert "newcomer" in (tmp_path / folder / "plain_acl.yml").read_text()
    shown = await run(f"getAclConfig -c {CLUSTER}")
    assert "T=PUB" in shown.output
    assert APP.access_key in shown.output
    assert "secret" not in shown.output.replace("secretKey", "")
    versions = await run(f"clusterAclConfigVersion -c {CLUSTER}")
    assert versions.output.splitlines()[1].split()[4] == "1"
    gone = await run(f"deleteAclConfig -c {CLUSTER} -a newcomer")
    assert gone.output.count("success") == 2
    for folder in ("names", "broker"):
        assert "newcomer" not in (tmp_path / folder / "plain_acl.yml").read_text()


async def test_an_account_that_is_no_administrator_is_told_so(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("LEDGERMQ_ACCESS_KEY", APP.access_key)
    monkeypatch.setenv("LEDGERMQ_SECRET_KEY", APP.secret_key)
    assert (await run("clusterList")).exit_code == 0
    refused = await run("sendMessage -t Bills -p hello")
    assert "it needs PUB of topic Bills" in refused.output
    assert "names the permission" in refused.output
    refused = await run(f"updateGlobalWhiteAddr -c {CLUSTER} -g *")
    assert refused.exit_code == 1
    assert "Need admin permission for request 53" in refused.output

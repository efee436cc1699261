"""A group whose members read different topics: a warning says why messages wait."""

from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from ledgermq import Consumer
from tests.support import until
from tests.support.brokers import Brokers


@pytest.mark.parametrize(
    ("topics", "warning"),
    [
        pytest.param(
            ["Orders", "Mails"],
            "group shop: this member reads Orders (*), another one Mails (*)",
            id="different topics",
        ),
        pytest.param(
            [{"Orders": "b || a"}, {"Orders": "c"}],
            "group shop: this member reads Orders (a || b), another one Orders (c)",
            id="different tags",
        ),
        pytest.param([{"Orders": "a || b"}, {"Orders": "b||a"}], None, id="the same tags"),
    ],
)
async def test_members_with_different_subscriptions(
    tmp_path: Path,
    topics: list[str | dict[str, str]],
    warning: str | None,
    caplog: pytest.LogCaptureFixture,
) -> None:
    async with Brokers(tmp_path, name_servers=1) as group, AsyncExitStack() as stack:
        for name in ("Orders", "Mails"):
            await group.create_topic(name)
        names = await group.name_server()
        members = [await stack.enter_async_context(Consumer("shop", t, names)) for t in topics]
        app = await group.leader()
        await until(lambda: len(app.clients.consumer_ids("shop")) == 2, what="both members")
        if warning is not None:
            await until(lambda: warning in caplog.text, what="the warning")
        for member in members:
            await member._member._same_topics.check(app.config.address)
        assert caplog.text.count("this member reads Orders") == (warning is not None)

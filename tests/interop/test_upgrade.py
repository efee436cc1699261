"""A rolling upgrade from the last release: new features are refused until the last node is new."""

from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

from ledgermq import sync
from ledgermq.remoting.command import RemotingCommand
from tests.interop.conftest import unavailable
from tests.support import wait_until
from tests.support.cluster import Cluster, Node, PythonLauncher, ask
from tests.support.releases import ReleaseLauncher, ReleaseMissingError
from tests.support.requests import topic_request
from tests.support.users import SHOP, create_user

pytestmark = pytest.mark.interop

# A new feature adds a line: its title in `Feature` -> a request that is its first use.
FIRST_USES: dict[str, Callable[[], RemotingCommand]] = {
    "users and rules": partial(create_user, SHOP),
    "priorities": partial(topic_request, "Jobs", 4, attributes="+message.type=PRIORITY"),
    "retention times of topics": partial(topic_request, "Logs", 1, attributes="+reserve.time=1"),
}


def is_refused(node: Node, title: str, old: list[Node]) -> bool:
    """Whether the error names the old nodes; just after a restart it may name others."""
    reply = ask(node.address, FIRST_USES[title]())
    assert reply.code != 0, f"{title}: accepted at {node.name}"
    names = ", ".join(n.name for n in old)
    return f"{names} runs an older ledgermq that does not support {title}" in (reply.remark or "")


def is_accepted(node: Node, title: str) -> bool:
    return ask(node.address, FIRST_USES[title]()).code == 0


def test_features_wait_for_the_last_node(tmp_path: Path) -> None:
    try:
        launcher = ReleaseLauncher()
    except ReleaseMissingError as e:
        unavailable(str(e))
    with (
        Cluster(tmp_path, launcher=launcher) as cluster,
        sync.Admin(cluster.name_server) as admin,
        sync.Producer("shop", cluster.name_server) as producer,
    ):
        admin.create_topic("Orders", queues=1)
        cluster.launcher = PythonLauncher()
        for count, node in enumerate(cluster.nodes, 1):
            assert producer.send("Orders", node.name).queue_offset == count - 1
            cluster.restart(node)
            cluster.wait_ready()
            new, old = cluster.nodes[:count], cluster.nodes[count:]
            for title in FIRST_USES:
                for asked in new:
                    check = partial(is_refused, old=old) if old else is_accepted
                    wait_until(partial(check, asked, title), 30, f"{title} at {asked.name}")
            assert all(n.alive for n in cluster.nodes)
        assert producer.send("Orders", "after").queue_offset == len(cluster.nodes)

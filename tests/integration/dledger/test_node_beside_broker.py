"""A `Node` and a broker in one process, which reach each other by mistake."""

import pytest

from ledgermq.dledger import Node
from tests.support import until
from tests.support.brokers import Brokers
from tests.unit.dledger.library.test_wording import OF_A_BROKER

from .library.nodes import new_address


@pytest.mark.parametrize(
    ("has_secret", "told"), [(False, "one of the two is a broker"), (True, "Set secret_file")]
)
async def test_a_broker_refuses_a_node_in_the_nodes_words(tmp_path, caplog, has_secret, told):
    (tmp_path / "secret").write_text("s" * 64)
    keys = {"peer_secret_file": tmp_path / "secret"} if has_secret else {}
    async with Brokers(tmp_path, nodes=1, **keys) as group:
        host, port = group.apps["n0"].log.config.members["n0"]
        async with Node("a", {"a": new_address(), "n0": f"{host}:{port}"}, tmp_path / "a"):

            def of_the_node():
                return [r.getMessage() for r in caplog.records if r.name.endswith("rpc.link")]

            await until(lambda: any(told in line for line in of_the_node()))
            assert [line for line in of_the_node() if OF_A_BROKER.search(line)] == []

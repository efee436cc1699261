"""Runs brokers without a group as real processes: one or more masters, with or without slaves.

with Masters(tmp_path) as masters:                    # one name server, broker-a, broker-b
    masters.kill9(masters["broker-b"])
    masters.restart(masters["broker-b"])
"""

import json
import re
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from ledgermq.base.config import properties
from tests.support.cluster import ROOT, Cluster, Launcher, Node

CONF = ROOT / "conf"


class Masters(Cluster):
    """Name servers and standalone masters.

    Args:
        folder: everything the nodes write goes here.
        names: names of the brokers. Each uses its file in `conf` with another port, address and
            folder; the option -n overrides the name server.
        conf: folder in conf/.
        bare: configure only port and address, which must differ from those of other brokers on this
            machine. Name server and store are those of `mqbroker -n HOST:PORT`.
        name_servers: number of independent name servers.
        extra_conf: lines added to each broker's configuration; they win over ours.
        launcher: how nodes are started; our own processes by default.
    """

    def __init__(
        self,
        folder: Path,
        names: Iterable[str] = ("broker-a", "broker-b"),
        *,
        conf: str = "2m-noslave",
        bare: bool = False,
        name_servers: int = 1,
        extra_conf: Mapping[str, str] | None = None,
        launcher: Launcher | None = None,
    ) -> None:
        super().__init__(
            folder,
            brokers=0,
            name_servers=name_servers,
            extra_conf=extra_conf,
            launcher=launcher,
        )
        self._conf = CONF / conf
        self._bare = bare
        self.nodes = [self._new_node(name, "broker") for name in names]
        for node in self.nodes:
            node.options = ("-n", self.name_server)

    def __getitem__(self, name: str) -> Node:
        """Return the broker with this name."""
        return next(n for n in self.nodes if n.name == name)

    def name_at(self, address: str) -> str:
        """Return the name of the broker at an address, which may have Java's leading slash."""
        return next(n.name for n in self.nodes if n.address == address.lstrip("/"))

    def saved_offsets(self, node: Node, topic: str, group: str) -> dict[int, int]:
        """Return {queue id: consumer offset} from the broker's file; {} if it has none."""
        path = node.folder / "store" / "config" / "consumerOffset.json"
        try:
            text = path.read_text("utf-8")
        except FileNotFoundError:
            # Not saved yet, or a save is between its two renames.
            return {}
        # Java writes numbers as keys: {0:12,1:7}; since 5.5 each on its own line.
        text = re.sub(r"([{,]\s*)(\d+):", r'\1"\2":', text)
        table: dict[str, Any] = json.loads(text)["offsetTable"].get(f"{topic}@{group}", {})
        return {int(queue): offset for queue, offset in table.items()}

    def _broker_values(self, node: Node) -> dict[str, str]:
        values = {"brokerIP1": node.host, "listenPort": str(node.port)}
        if self._bare:
            return values
        path = self._conf / f"{node.name}.properties"
        lines = properties.parse(path.read_text("utf-8"), str(path))
        shipped = {line.key: line.value for line in lines}
        return shipped | values | {"storePathRootDir": str(node.folder / "store")}

"""A running cluster of one size, with the programs that load it."""

import json
import time
import urllib.request
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from bench import programs
from bench.peers import HOST, java, ours, secured
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import request
from tests.support.certificates import Authority
from tests.support.cluster import Node, ask
from tests.support.ports import reserve_port
from tests.support.users import ROOT

from . import Size

# Seconds of load before the first sample: a JVM compiles for minutes.
WARM_UP_S = {"java": 90}
MESSAGE_BYTES = 1024
_CHORE_S = 900
_HTTP_S = 60


class _Launcher(ours.InstalledLauncher):
    def argv(self, node: Node) -> list[str]:
        """Start brokers by `short_hours.py`, each with a port for its metrics."""
        python, *module, option, conf = super().argv(node)
        if node.role == "broker":
            module = ["-P", str(Path(__file__).with_name("short_hours.py"))]
            with node.conf.open("a", encoding="utf-8") as file:
                file.write(f"metricsPromExporterPort = {_metrics_port(node)}\n")
        return [python, *module, option, conf]


_metrics_ports: dict[str, int] = {}


def _metrics_port(node: Node) -> int:
    return _metrics_ports.setdefault(node.address, reserve_port())


@dataclass
class Site:
    """A started cluster.

    Attributes:
        load: the load generator.
        seconds: how long the scenario `steady` lasts.
        authority: the file with which TLS clients verify our brokers.
    """

    size: Size
    peer: ours.RemotingPeer
    load: Path
    seconds: float
    authority: Path

    def command(self, name: str, **flags: object) -> list[str]:
        """Return a command line of the load generator for this cluster."""
        return [str(self.load), name, *programs.flags(name_server=self.peer.name_server, **flags)]

    def chore(self, name: str, **flags: object) -> dict[str, float]:
        """Run `load chore` to its end; return how much it has done, and how long that took."""
        found = programs.run(self.command("chore", chore=name, **flags), _CHORE_S)
        return {"count": found["messages"], "seconds": found["seconds"]}

    def fill(self, topic: str, count: int, size: int, **flags: object) -> dict[str, float]:
        """Send messages to a topic that no consumer reads."""
        flags.setdefault("in_flight", 512)
        return self.chore("fill", topic=topic, count=count, size=size, **flags)

    def metrics(self) -> str:
        """Return the metrics of the leader."""
        url = f"http://{HOST}:{_metrics_ports[self.peer.leader_address()]}/metrics"
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(url, timeout=_HTTP_S) as response:
            return str(response.read().decode())

    def info(self, address: str = "") -> Mapping[str, str]:
        """Return the runtime information of a broker, by default of the leader."""
        command = request(RequestCode.GET_BROKER_RUNTIME_INFO)
        with programs.environment(ours.variables_of(ROOT)):  # the load's user may not ask
            reply = ask(address or self.peer.leader_address(), command, _HTTP_S)
        return dict(json.loads(reply.body)["table"])


@contextmanager
def started(side: str, size: Size, folder: Path, load: Path, seconds: float) -> Iterator[Site]:
    """Start a cluster. Ours gets the backlog and the timers."""
    folder.mkdir(parents=True, exist_ok=True)
    authority = Authority(folder, "clients")
    with ExitStack() as stack:
        site = Site(
            size, stack.enter_context(_peer(side, folder, authority)), load, seconds, authority.path
        )
        if side == "ledgermq":
            site.fill("Backlog", size.backlog, MESSAGE_BYTES)
            site.fill("Timers", size.timers, 100, due=6 * 3600, spread=48 * 3600)
        yield site


def _peer(side: str, folder: Path, authority: Authority) -> Any:
    if side == "java":
        return java.group(folder)
    if side == "secured":
        return secured.group(folder, ours.InstalledLauncher(pure=False), tls=True)
    # Files expire only on request.
    never = f"{(time.localtime().tm_hour + 12) % 24:02d}"
    conf = {"metricsExporterType": "PROM", "deleteWhen": never, "diskMaxUsedSpaceRatio": "95"}
    conf |= authority.keys("permissive") | {"tls.enable": "false"}
    return ours.group(folder, conf=conf, launcher=_Launcher(pure=False))

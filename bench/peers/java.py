"""Java RocketMQ from published jars with small heaps: name server 128 MiB, broker 512 MiB.

All have ASYNC_FLUSH: Java's DLedger log (4.9.5) responds without waiting for its disk whatever
flushDiskType says, so a group with SYNC_FLUSH would be measured under a wrong name.
"""

from pathlib import Path

from tests.interop import jvm
from tests.interop.java_peer import DEFAULT_VERSION, RELAXED, JavaLauncher
from tests.support.cluster import CLUSTER_NAME, Node

from . import ours

# Timers and pops need RocketMQ 5.
VERSION_5 = "5.3.3"
# A compiler thread that ends would leave its CPU time to the process; see `proc.usage`.
FIXED_COMPILER_THREADS = "-XX:-UseDynamicNumberOfCompilerThreads"


class _Launcher(JavaLauncher):
    def env(self, node: Node) -> dict[str, str]:
        """Add flags that override those of the command line."""
        heap = "-Xms1g -Xmx1g" if self.version == VERSION_5 and node.role == "broker" else ""
        return super().env(node) | {"_JAVA_OPTIONS": f"{FIXED_COMPILER_THREADS} {heap}"}


def fetch(version: str = DEFAULT_VERSION) -> None:
    """Fetch the jars of name server and broker, unless the cache has them."""
    jvm.class_path(version, "rocketmq-namesrv", "rocketmq-broker")


def group(folder: Path) -> ours.RemotingPeer:
    """Make a name server and a DLedger group of three."""
    return ours.group(folder, conf=RELAXED, launcher=_Launcher(), name=f"java-{DEFAULT_VERSION}")


def single(folder: Path, version: str = DEFAULT_VERSION) -> ours.RemotingPeer:
    """Make a name server and one master without replication; that of RocketMQ 5 has 1 GiB."""
    conf = {**RELAXED, "brokerClusterName": CLUSTER_NAME}  # the name that a proxy looks for
    return ours.single(folder, conf=conf, launcher=_Launcher(version), name=f"java-{version}")

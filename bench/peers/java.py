"""Java RocketMQ from published jars with small heaps: name server 128 MiB, broker 512 MiB.

The brokers have ASYNC_FLUSH: Java's DLedger log (4.9.5) responds without waiting for its disk
whatever flushDiskType says, so a group with SYNC_FLUSH would be measured under a wrong name.
"""

from pathlib import Path

from bench.tools import ROCKETMQ_VERSION
from tests.interop import jvm
from tests.interop.java_peer import RELAXED, JavaLauncher
from tests.support.cluster import Node

from . import ours

# A compiler thread that ends would leave its CPU time to the process; see `proc.usage`.
_FIXED_COMPILER_THREADS = "-XX:-UseDynamicNumberOfCompilerThreads"


class _Launcher(JavaLauncher):
    def env(self, node: Node) -> dict[str, str]:
        """Add a flag to those of the command line."""
        return super().env(node) | {"_JAVA_OPTIONS": _FIXED_COMPILER_THREADS}


def fetch() -> None:
    """Fetch the jars of name server and broker, unless the cache has them."""
    jvm.class_path(ROCKETMQ_VERSION, "rocketmq-namesrv", "rocketmq-broker")


def group(folder: Path) -> ours.RemotingPeer:
    """Make a name server and a DLedger group of three."""
    launcher = _Launcher(ROCKETMQ_VERSION)
    return ours.group(folder, conf=RELAXED, launcher=launcher, name=f"java-{ROCKETMQ_VERSION}")

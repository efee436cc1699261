"""Print the share of sends and acks that miss mqproxy's batched path, with the real Java client.

    python -m bench.batched_calls [MESSAGES]

The client's framing decides that share, so the load generator cannot show it.
"""

import re
import sys
import tempfile
from collections import Counter
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

from tests.interop.grpc_clients import grpc_client
from tests.support.cluster import HOST
from tests.support.ports import reserve_port

from .peers import ours, proxies

# The kind of the sends, and the step of the consumer; see `grpc_clients.py`.
_LOADS = {"push": ("flood", "consume"), "simple": ("flood", "receive"), "FIFO": ("fifo", "consume")}
_SAMPLE = re.compile(r'^ledgermq_proxy_(\w*calls)_total\{.*\bcall="(\w+)".* (\S+)$', re.MULTILINE)


def _calls(port: int) -> Counter[tuple[str, str]]:
    counts = Counter[tuple[str, str]]()
    with build_opener(ProxyHandler({})).open(f"http://{HOST}:{port}/metrics", timeout=10) as reply:
        for metric, call, value in _SAMPLE.findall(reply.read().decode()):
            counts[metric, call] += int(float(value))
    return counts


def _measure(peer: ours.RemotingPeer, folder: Path, name: str, messages: int) -> list[float]:
    (kind, step), port = _LOADS[name], reserve_port()
    peer.create_topic(name, 8)
    proxy = peer.cluster.add_proxy(
        name,
        metricsPromExporterPort=str(port),
        enableTopicMessageTypeCheck="false",
    )
    with grpc_client("java", proxy.address, folder / name, tls=False) as java:
        java.run(f"{step},as=consumer,topic={name},group={name}")
        bodies = " ".join(map(str, range(messages)))
        java.run(f"send,as=producer,topic={name},kind={kind},bodies={bodies}", 600)
        java.until(lambda: _calls(port)["calls", "AckMessage"] >= messages, 600, "all acks")
    counts = _calls(port)
    return [
        1 - counts["batched_calls", c] / counts["calls", c] for c in ("SendMessage", "AckMessage")
    ]


def main(messages: int = 10_000) -> None:
    """Run each load against a compiled broker group."""
    with tempfile.TemporaryDirectory() as folder, proxies.compiled_group(Path(folder)) as peer:
        for name in _LOADS:
            sends, acks = _measure(peer, Path(folder), name, messages)
            print(
                f"{name}: {sends:.1%} of the sends and {acks:.1%} of the acks miss the batched path"
            )


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))

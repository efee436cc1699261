"""Clusters in a temporary folder: they end with this program, also when it is killed."""

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from ledgermq.local.machine.keeper import temporary
from ledgermq.local.machine.ports import release_block

from .cluster import Cluster
from .settings import on_free_ports


@contextmanager
def temporary_cluster(
    extra_conf: str = "",
    *,
    grpc: bool = False,
    toxiproxy: Path | None = None,
    client_links: bool = False,
    name_servers: int = 1,
    prefix: str = "ledgermq-",
) -> Iterator[Cluster]:
    """Run a group of three on free ports while the block runs; `Settings` explains the arguments.

    Args:
        grpc: with mqproxy.
        prefix: that of the folder's name.
    """
    folder = Path(tempfile.mkdtemp(prefix=prefix)).resolve()
    settings = replace(
        on_free_ports(folder, extra_conf=extra_conf, grpc=grpc),
        toxiproxy=toxiproxy,
        client_links=client_links,
        name_servers=name_servers,
    )
    cluster = Cluster(settings)
    try:
        with temporary(folder):
            cluster.start()
            yield cluster
    finally:
        cluster.close()
        release_block(settings.namesrv_port)

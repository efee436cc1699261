"""The cluster that the environment of a command names."""

import logging
import os
from dataclasses import replace
from pathlib import Path

from ledgermq.base.net.tls.settings import FILE_VARIABLE
from ledgermq.local.cluster import Cluster
from ledgermq.local.cluster.settings import Settings, from_environment
from ledgermq.local.cluster.typed import next_command
from ledgermq.local.errors import NotRunningError


def wanted_settings() -> Settings:
    """Return the settings of the environment."""
    return from_environment(os.environ)


def stored_settings() -> Settings:
    """Return the settings of the last start, and let this process connect with its TLS file."""
    return with_tls_file(wanted_settings().stored())


def with_tls_file(stored: Settings) -> Settings:
    """Give this process's clients the cluster's TLS file, unless the environment names another."""
    file = wanted_settings().tls_file or stored.tls_file
    # `stop` and `clean` must work after the file was removed.
    if file and Path(file).is_file():
        os.environ[FILE_VARIABLE] = file
    return replace(stored, tls_file=file)


def running_cluster() -> Cluster:
    """Return the cluster of the last start.

    Raises:
        NotRunningError: none of its processes runs.
    """
    cluster = Cluster(stored_settings())
    if not cluster.running():
        start_it = next_command(cluster.settings, "start", cluster.settings.deployment)
        raise NotRunningError(f"Nothing runs in {cluster.settings.folder}. Start it: {start_it}")
    return cluster


def quiet_clients() -> None:
    """Keep the clients of a load from warning about each fault."""
    logging.getLogger("ledgermq").setLevel(logging.ERROR)
    logging.getLogger("ledgermq.local").setLevel(logging.WARNING)

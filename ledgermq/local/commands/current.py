"""The cluster that the environment of a command names."""

import os
from dataclasses import replace
from pathlib import Path

import click

from ledgermq.base.net.addresses import split_address, without_brackets
from ledgermq.base.net.listening import EVERY_ADDRESS
from ledgermq.base.net.tls.settings import FILE_VARIABLE
from ledgermq.client.profile import PROFILE_VARIABLE, profile_ignored
from ledgermq.client.sources import Sources
from ledgermq.local.cluster import Cluster
from ledgermq.local.cluster.settings import LOCAL_HOST, Settings, from_environment
from ledgermq.local.cluster.typed import next_command
from ledgermq.local.errors import NotRunningError
from ledgermq.tooling.command_line import program

LOCAL_NAMES = frozenset({LOCAL_HOST, "localhost", "::1"})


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
        raise NotRunningError(nothing_runs(cluster.settings))
    return cluster


def nothing_runs(settings: Settings) -> str:
    """Return the text for a command that needs a local cluster, and finds none."""
    start_it = next_command(settings, "start", settings.deployment)
    return (
        f"This command needs a local cluster. For a deployed one, use {program('ledgermq')} drill"
        f" or {program('mqadmin')} groupStatus, with -n or ${PROFILE_VARIABLE}.\n"
        f"Nothing runs in {settings.folder}. Start it: {start_it}"
    )


def chosen_name_servers(given: str | None) -> tuple[str, Settings]:
    """Return the name servers of a command that works on any cluster, and the local settings.

    They are those given, else of the environment, else of the profile, else "". For the local
    cluster, the clients get its TLS file; with "" they also ignore the profile.
    """
    settings = wanted_settings().stored()
    addresses, _, is_of_profile = (given, "-n", False) if given else Sources().name_servers()
    if is_of_profile or (addresses and not is_name_server_of(settings, addresses)):
        return addresses, settings
    if not addresses:
        click.get_current_context().with_resource(profile_ignored())
    return addresses, with_tls_file(settings)


def is_name_server_of(settings: Settings, addresses: str) -> bool:
    """Whether all of these addresses are those of the local cluster's name server."""
    hosts = {without_brackets(settings.host)}
    if settings.bind_address in {*LOCAL_NAMES, *EVERY_ADDRESS}:
        hosts |= LOCAL_NAMES
    places = [split_address(text.strip()) for text in addresses.split(";") if text.strip()]
    return bool(places) and all(
        place and place[0].lower() in hosts and place[1] == settings.namesrv_port
        for place in places
    )


def local_cluster_for_load(settings: Settings) -> Cluster:
    """Return the running local cluster, for a command that has no name servers.

    Raises:
        NotRunningError: none of its processes runs.
    """
    if not (cluster := Cluster(settings)).running():
        raise NotRunningError(
            f"Nothing runs in {settings.folder}. Name a cluster with -n or ${PROFILE_VARIABLE}, or"
            f" start a local one: {next_command(settings, 'start', settings.deployment)}"
        )
    return cluster


def name_servers_or_local(given: str | None) -> str:
    """Return the `chosen_name_servers`, else those of the running local cluster."""
    addresses, settings = chosen_name_servers(given)
    return addresses or local_cluster_for_load(settings).settings.name_server

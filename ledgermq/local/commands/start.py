"""The command `ledgermq start`."""

import os
import shlex
from collections.abc import Sequence
from dataclasses import replace

import click

from ledgermq.admin import mqadmin
from ledgermq.base.net.addresses import without_brackets
from ledgermq.base.net.listening import port_trouble
from ledgermq.local.cluster import Cluster
from ledgermq.local.cluster.layout import Node, brokers_of, links_of, proxy
from ledgermq.local.cluster.logged_members import check_no_addresses, logged_ports
from ledgermq.local.cluster.obstacles import listed
from ledgermq.local.cluster.settings import (
    DEPLOYMENTS,
    LOCAL_HOST,
    Settings,
    chosen_port,
    ignored_host,
    on_free_ports,
)
from ledgermq.local.cluster.state import look
from ledgermq.local.cluster.typed import next_command, usage
from ledgermq.local.errors import PortTakenError, TrialError, WrongArgumentError
from ledgermq.local.faults.proxying import links_line, with_proxies
from ledgermq.local.machine.ports import is_free
from ledgermq.local.toxiproxy.program import find_toxiproxy
from ledgermq.process.port_users import users_of
from ledgermq.tooling.command_line import program
from ledgermq.tooling.servers import port_of

from . import dashboard
from .current import stored_settings, wanted_settings
from .status import print_status


class _Start(click.Command):
    """Adds the variables, which set the ports and the folder, to its help."""

    def get_help(self, ctx: click.Context) -> str:
        variables = next(part for part in usage().split("\n\n") if part.startswith("Environment"))
        return f"{super().get_help(ctx)}\n\n{variables}"


@click.command(cls=_Start)
@click.argument("deployment", type=click.Choice(DEPLOYMENTS), default="dledger")
@click.option("--dashboard", "shows", is_flag=True, help="Then show it in the browser.")
@click.option(
    "--toxiproxy", "is_proxied", is_flag=True,
    help="Lead the links between the brokers through toxiproxy.",
)  # fmt: skip
def start(deployment: str, *, shows: bool, is_proxied: bool) -> None:
    """Start a name server, the brokers of a deployment, and mqproxy for gRPC clients."""
    settings = wanted_settings().with_deployment(deployment)
    if is_proxied and not settings.has_group:
        raise WrongArgumentError(
            f"--toxiproxy is for the links within a broker group, and '{deployment}' has none. Use"
            " dledger or two-groups."
        )
    with Cluster(settings).locked():
        _start(settings, is_proxied=is_proxied)
    # The cluster keeps running, because consumers can drain its disk.
    if problem := Cluster(stored_settings()).disk_problem():
        click.echo(f"\nWARNING: {problem}", err=True)
    if shows:
        # `start` has no option for the port.
        port = 0 if port_trouble(LOCAL_HOST, dashboard.DEFAULT_PORT) else dashboard.DEFAULT_PORT
        dashboard.run(stored_settings(), port=port, page="/raft" if settings.has_group else "")


def _start(settings: Settings, *, is_proxied: bool) -> None:
    running = Cluster(settings.stored()).running()
    before = Cluster(stored_settings() if running else settings)
    cluster = _joined(before, settings.deployment) if running else _new(settings, is_proxied)
    missing = [node for node in cluster.nodes if not cluster.pid(node)]
    if missing and running:
        click.echo(f"Running already: {_names(running)}. Starting: {_names(missing)}.")
    if missing:
        _start_missing(cluster)
    if is_proxied and running:
        cluster = with_proxies(cluster, click.echo, cluster.groups)
    if missing:
        _show_cluster(cluster, was_running=bool(running))
    else:
        stop_it = next_command(cluster.settings, "stop")
        address = cluster.settings.name_server
        click.echo(f"It is already running (name server {address}). To stop it: {stop_it}")
        print_status(cluster)
        if is_proxied and before.toxiproxy:
            click.echo(links_line(cluster))


def _new(settings: Settings, is_proxied: bool) -> Cluster:
    """Return the cluster for a folder in which nothing runs."""
    if name := ignored_host(os.environ):
        click.echo(f"HOST={name} is not an IP address; using 127.0.0.1.", err=True)
    if taken := _taken_proxy_port(settings):
        click.echo(f"{taken}\nPROXY_PORT sets another port.", err=True)
        settings = replace(settings, proxy_port=0)
    if _log_names_proxies(settings):
        click.echo(
            "The log holds the addresses of proxies as its members', so toxiproxy starts too."
        )
    elif is_proxied:
        for node in brokers_of(settings):
            check_no_addresses(settings, node)
    else:
        return Cluster(settings)
    return Cluster(replace(settings, toxiproxy=find_toxiproxy(None, click.echo, may_build=True)))


def _log_names_proxies(settings: Settings) -> bool:
    """Whether the members were changed while their links passed through toxiproxy."""
    ports = {port for node in brokers_of(settings) for port in logged_ports(node)}
    links = links_of(replace(settings, toxiproxy=settings.folder)).values() if ports else ()
    return any(port_of(link.listen) in ports for link in links)


def _start_missing(cluster: Cluster) -> None:
    is_new = not cluster.running()
    try:
        cluster.start()
    except PortTakenError as e:
        if not is_new:
            raise
        raise PortTakenError(f"{e}\nThese are free: {_on_free_ports(cluster.settings)}") from e


def _on_free_ports(settings: Settings) -> str:
    """Return the command that starts this deployment on other ports."""
    free = on_free_ports(settings.folder, grpc=bool(settings.proxy_port))
    ports = {
        "NAMESRV_PORT": free.namesrv_port,
        "BROKER_PORT": free.broker_port,
        "DLEDGER_PORT": free.dledger_port,
        "PROXY_PORT": free.proxy_port,
    }
    options = ["--toxiproxy"] if settings.toxiproxy else []
    variables = shlex.join(f"{name}={port}" for name, port in ports.items())
    return f"{variables} {next_command(settings, 'start', settings.deployment, *options)}"


def _taken_proxy_port(settings: Settings) -> str:
    """Return why no mqproxy can be started, "" if one can.

    Its port is a popular one, and most clusters work without mqproxy. So a port in use fails the
    start only if the user has chosen that port.
    """
    if chosen_port(os.environ, "PROXY_PORT"):
        return ""
    for port in (settings.proxy_port, proxy(settings).metrics_port):
        if not is_free(without_brackets(settings.host), port):
            return f"Port {port} is taken by {users_of(port)}: starting without mqproxy."
    return ""


def _joined(before: Cluster, deployment: str) -> Cluster:
    """Return the running cluster, with the second group if that is wanted.

    Any other deployment must be stopped first.
    """
    settings = before.settings
    if {settings.deployment, deployment} == {"dledger", "two-groups"}:
        return Cluster(settings.with_deployment("two-groups"))
    if settings.deployment == deployment:
        return before
    raise TrialError(
        f"The deployment '{settings.deployment}' runs in {settings.folder}:"
        f" {_names(before.running())}.\n"
        f"To start '{deployment}' in its place, first: {next_command(settings, 'stop')}\n"
        f"To start '{deployment}' beside it, set another STORE_ROOT and other ports:\n"
        f"  {program('ledgermq')} help\n"
        f"To bring back what '{settings.deployment}' lacks:"
        f" {next_command(settings, 'start', settings.deployment)}"
    )


def _show_cluster(cluster: Cluster, *, was_running: bool) -> None:
    settings, address = cluster.settings, cluster.settings.name_server
    state = look(cluster, ())
    if state.cuts or not all(each.works for each in state.nodes.values()):
        print_status(cluster)
        click.echo(f"Faults are still in effect. To end them: {next_command(settings, 'heal')}")
        return
    if was_running:
        cluster.wait_for_links()
    mqadmin.main(["clusterList", "-n", address], standalone_mode=False)
    registered = cluster.broker_ids()
    for name in (name for name in cluster.names if name not in registered):
        logs = next_command(settings, "logs", name)
        click.echo(f"WARNING: {name} runs, but is not registered. See: {logs}", err=True)
    tools = cluster.tools_address()
    lines = [
        *(_roles(cluster) if settings.has_group else ()),
        links_line(cluster),
        f"For gRPC clients: {settings.endpoint}" if settings.endpoint else "",
        f"Name server for RocketMQ's web console: {tools}" if tools else "",
        f"Relay: {settings.host}:{settings.relay_port}" if settings.relay_port else "",
        f"Logs: {settings.folder}/logs",
        f'Next: {program("mqadmin")} sendMessage -n {address} -t TopicTest -p "Hello RocketMQ"',
        f"      {next_command(settings, 'kill-leader' if settings.has_group else 'status')}",
        f"      {next_command(settings, 'stop')}",
    ]
    click.echo("\n" + "\n".join(filter(None, lines)))


def _roles(cluster: Cluster) -> list[str]:
    """Return a sentence about each group that has a leader."""
    state, lines = look(cluster), []
    for leader in filter(None, map(state.leader, cluster.groups)):
        assert leader.status
        others = [n.name for n in cluster.members(leader.node.group) if n != leader.node]
        lines.append(f"{leader.name} leads term {leader.status.term}; {listed(others)} follow.")
    return lines


def _names(nodes: Sequence[Node]) -> str:
    return " ".join(node.name for node in nodes)

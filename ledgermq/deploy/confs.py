"""The configuration files of the machines, and of Prometheus. No I/O."""

import json
from pathlib import Path
from typing import Final

from ledgermq.base.net.addresses import join_address

from .plan import BROKER_PORT, CLUSTER, GROUP, Group, Machine, Plan

# The units name these folders too.
ETC: Final = Path("/etc/ledgermq")
STATE: Final = Path("/var/lib/ledgermq")
INSTALL: Final = Path("/opt/ledgermq")
CA_FILE: Final = "ca.pem"
# It has the certificate and its key, so a server never reloads half of a pair.
SERVER_FILE: Final = "server.pem"
NAMESRV_CONF, BROKER_CONF, PROXY_CONF = "namesrv.conf", "broker.conf", "proxy.conf"
DASHBOARD_CONF: Final = "dashboard.conf"
STORE_KEY: Final = "storePathRootDir"
# The suffix of a file that `apply` has copied from the folder. Its name changes with its content.
COPY: Final = ".copy"
OPERATOR: Final = "operator"
PROFILE_FILE: Final = f"{OPERATOR}.profile"
SCRAPE_FILE: Final = "prometheus.yml"
METRICS_KEY: Final = "metricsToken"
_METRICS_PORTS: Final = {BROKER_CONF: 5557, NAMESRV_CONF: 5558, PROXY_CONF: 5559}
# The keys that the options of `init` set.
TLS_KEYS: Final = ("tls.enable", "tls.server.mode")
ADDRESS_KEYS: Final = ("groupAddress", "groupAddressCommand")
OPTION_KEYS: Final = (*TLS_KEYS, *ADDRESS_KEYS, METRICS_KEY)
ADDRESS_COMMAND: Final = f"{INSTALL}/bin/mqaddress ip"


def kind_of(name: str) -> str:
    """Return the kind of server that has this file; a broker's file may have any name."""
    kind = Path(name).stem
    return kind if kind in {"namesrv", "proxy", "dashboard"} else "broker"


def confs(plan: Plan, machine: Machine) -> dict[str, str]:
    """Return the texts of all servers of a machine, by the names of their files."""
    inner = _json(accessKey="servers", secretKey=plan.inner_password)
    secured = [
        f"innerClientAuthenticationCredentials={inner}",
        # With tls.enable, the servers use only TLS among themselves.
        *(["tls.enable=true"] if plan.allows_plain else []),
        f"tls.server.mode={'permissive' if plan.allows_plain else 'enforcing'}",
        f"tls.server.certPath={ETC / SERVER_FILE}",
        f"tls.server.keyPath={ETC / SERVER_FILE}",
        f"tls.server.trustCertPath={ETC / CA_FILE}",
        "tls.client.checkHostname=true",
        *([f"{METRICS_KEY}={plan.metrics_token}"] if plan.metrics_token else []),
    ]
    ports = {name: f"metricsPromExporterPort={port}" for name, port in _METRICS_PORTS.items()}
    users = ["authenticationEnabled=true", "authorizationEnabled=true"]
    name_servers = f"namesrvAddr={plan.name_servers}"
    user = f"initAuthenticationUser={_json(username=OPERATOR, password=plan.operator_password)}"
    files = {
        group.conf: [*_broker(plan, group, machine.host), *users, user]
        for group in plan.groups_at(machine.host)
    }
    if BROKER_CONF in files:
        proxy = [name_servers, f"rocketMQClusterName={CLUSTER}", ports[PROXY_CONF], *users]
        files = {NAMESRV_CONF: [ports[NAMESRV_CONF]], **files, PROXY_CONF: proxy}
    texts = {name: "".join(f"{x}\n" for x in (*lines, *secured)) for name, lines in files.items()}
    return texts | ({DASHBOARD_CONF: ""} if machine.host == plan.layout.dashboard else {})


def home_of(name: str) -> Path:
    """Return the folder of the server that has this file."""
    return STATE / Path(name).stem


def store_of(name: str, data_dir: str) -> Path:
    """Return the place for the store of a new broker with this file."""
    return Path(data_dir or STATE, Path(name).stem, "store")


def own_folder(name: str, store: Path) -> Path:
    """Return the folder that belongs to the broker with this file and this store.

    A place of `store_of` lies inside such a folder. So an operator can move the store away, and the
    broker's user can create the next one, also in a restore.
    """
    return store.parent if store == store_of(name, str(store.parent.parent)) else store


def _broker(plan: Plan, group: Group, host: str) -> list[str]:
    machine = group.machines[group.hosts.index(host)]
    peers = [*map(group.peer, group.machines), *filter(None, [machine.replaces])]
    if group.name == GROUP:
        command = plan.floating_ip and f"{ADDRESS_COMMAND} {plan.floating_ip}"
        own = plan.file_sizes | dict(zip(ADDRESS_KEYS, (plan.group_address, command), strict=True))
    else:
        own = {"listenPort": str(group.port(BROKER_PORT))}
    return [
        f"brokerClusterName={CLUSTER}",
        f"brokerName={group.name}",
        f"brokerIP1={host}",
        f"namesrvAddr={plan.name_servers}",
        f"{STORE_KEY}={store_of(group.conf, plan.layout.data_dir(host))}",
        "enableDLegerCommitLog=true",
        f"dLegerGroup={group.name}",
        f"dLegerPeers={';'.join(sorted(set(peers)))}",
        f"dLegerSelfId={machine.node}",
        *(f"{key}={value}" for key, value in own.items() if value),
        "metricsExporterType=PROM",
        f"metricsPromExporterPort={group.port(_METRICS_PORTS[BROKER_CONF])}",
    ]


def scrape_configuration(plan: Plan) -> str:
    """Return Prometheus's job, with the name that its alerts and Grafana's dashboard expect."""
    targets = [(m.host, port) for m in plan.machines for port in _METRICS_PORTS.values()]
    for group in plan.layout.groups:
        targets += [(host, group.port(_METRICS_PORTS[BROKER_CONF])) for host in group.hosts]
    lines = [
        "# `ledgermq init` writes this file again. Name it in Prometheus's scrape_config_files.",
        "scrape_configs:",
        "  - job_name: ledgermq",
        f"    authorization: {{credentials: {plan.metrics_token}}}",
        "    static_configs:",
        "      - targets:",
        *(f'          - "{join_address(*target)}"' for target in targets),
    ]
    return "".join(f"{line}\n" for line in lines)


def _json(**fields: str) -> str:
    return json.dumps(fields, separators=(",", ":"))

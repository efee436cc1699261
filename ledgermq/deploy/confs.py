"""The configuration files of the machines, and of Prometheus. No I/O."""

import json
from pathlib import Path
from typing import Final

from ledgermq.base.net.addresses import join_address

from .plan import CLUSTER, GROUP, Machine, Plan

# The units name these folders too.
ETC: Final = Path("/etc/ledgermq")
STATE: Final = Path("/var/lib/ledgermq")
INSTALL: Final = Path("/opt/ledgermq")
CA_FILE: Final = "ca.pem"
# It has the certificate and its key, so a server never reloads half of a pair.
SERVER_FILE: Final = "server.pem"
NAMESRV_CONF, BROKER_CONF, PROXY_CONF = "namesrv.conf", "broker.conf", "proxy.conf"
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
    """Return the texts by the names of their files."""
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
    peers = [each.peer for each in plan.machines] + [machine.replaces] * bool(machine.replaces)
    broker = [
        f"brokerClusterName={CLUSTER}",
        f"brokerName={GROUP}",
        f"brokerIP1={machine.host}",
        name_servers,
        f"storePathRootDir={STATE}/broker/store",
        "enableDLegerCommitLog=true",
        f"dLegerGroup={GROUP}",
        f"dLegerPeers={';'.join(sorted(set(peers)))}",
        f"dLegerSelfId={machine.node}",
        *(f"{key}={value}" for key, value in plan.file_sizes.items()),
        *([f"groupAddress={plan.group_address}"] if plan.group_address else []),
        *(
            [f"groupAddressCommand={ADDRESS_COMMAND} {plan.floating_ip}"]
            if plan.floating_ip
            else []
        ),
        "metricsExporterType=PROM",
        ports[BROKER_CONF],
        *users,
        f"initAuthenticationUser={_json(username=OPERATOR, password=plan.operator_password)}",
    ]
    files = {
        NAMESRV_CONF: [ports[NAMESRV_CONF]],
        BROKER_CONF: broker,
        PROXY_CONF: [
            name_servers, f"rocketMQClusterName={CLUSTER}", ports[PROXY_CONF], *users,
        ],
    }  # fmt: skip
    return {name: "".join(f"{x}\n" for x in (*lines, *secured)) for name, lines in files.items()}


def scrape_configuration(plan: Plan) -> str:
    """Return Prometheus's job, with the name that its alerts and Grafana's dashboard expect."""
    ports = _METRICS_PORTS.values()
    lines = [
        "# `ledgermq init` writes this file again. Name it in Prometheus's scrape_config_files.",
        "scrape_configs:",
        "  - job_name: ledgermq",
        f"    authorization: {{credentials: {plan.metrics_token}}}",
        "    static_configs:",
        "      - targets:",
        *(f'          - "{join_address(m.host, port)}"' for m in plan.machines for port in ports),
    ]
    return "".join(f"{line}\n" for line in lines)


def _json(**fields: str) -> str:
    return json.dumps(fields, separators=(",", ":"))

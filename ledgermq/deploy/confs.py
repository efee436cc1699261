"""The configuration files of one machine. No I/O."""

import json
from pathlib import Path
from typing import Final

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
ADDRESS_COMMAND: Final = f"{INSTALL}/bin/mqaddress ip"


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
    ]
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
        *([f"groupAddress={plan.group_address}"] if plan.group_address else []),
        *(
            [f"groupAddressCommand={ADDRESS_COMMAND} {plan.floating_ip}"]
            if plan.floating_ip
            else []
        ),
        "metricsExporterType=PROM",
        "metricsPromExporterPort=5557",
        *users,
        f"initAuthenticationUser={_json(username=OPERATOR, password=plan.operator_password)}",
    ]
    files = {
        NAMESRV_CONF: ["metricsPromExporterPort=5558"],
        BROKER_CONF: broker,
        PROXY_CONF: [
            name_servers, f"rocketMQClusterName={CLUSTER}", "metricsPromExporterPort=5559", *users,
        ],
    }  # fmt: skip
    return {name: "".join(f"{x}\n" for x in (*lines, *secured)) for name, lines in files.items()}


def _json(**fields: str) -> str:
    return json.dumps(fields, separators=(",", ":"))

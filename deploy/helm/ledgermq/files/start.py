"""Write the configuration file of a pod's server from the environment, then run the server.

    python start.py mqbroker /run/ledgermq/broker.conf

Each variable SETTING_<key> becomes a line. This script adds what a template cannot know: the
identity, addresses and file sizes of a broker, and the credentials in a Secret. It needs only the
standard library, so that it works with the image of any release; only small volumes need more.
"""

# ruff: noqa: INP001 (a script of the chart, in no package)

import json
import os
import subprocess
import sys
from contextlib import suppress
from importlib.util import find_spec
from pathlib import Path

_PREFIX = "SETTING_"
# The servers of 0.10.0 have no HTTP probes, and a rollback may combine that image with this chart.
_PROBES_OF_OLD_IMAGE = """
import http.server, socket, socketserver, subprocess, sys, threading

class Probes(http.server.BaseHTTPRequestHandler):
    timeout = 10
    options = {"/ready": [], "/alive": ["--alive"]}

    def do_GET(self):
        if self.path not in self.options:
            return self.send_error(404)
        command = ["ledgermq", "ready", *self.options[self.path]]
        with locks[self.path]:
            code = subprocess.run(command, capture_output=True, timeout=60).returncode
        self.send_response_only(503 if code else 200)
        self.end_headers()

class Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = True
    address_family = socket.AF_INET6 if socket.has_dualstack_ipv6() else socket.AF_INET

locks = {path: threading.Lock() for path in Probes.options}
Server(("", int(sys.argv[1])), Probes).serve_forever()
"""
_PEER_PORT = 40911
_SIZE_KEYS = ("mappedFileSizeCommitLog", "mapedFileSizeCommitLog")
_UNITS = {"Mi": 1 << 20, "Gi": 1 << 30, "M": 10**6, "G": 10**9}
# Each variable, its key in the Secret, and its key in the file.
_INNER_CREDENTIALS = (
    ("SERVER_PASSWORD", "serverPassword", "innerClientAuthenticationCredentials"),
    ("ACCEPTED_SERVER_PASSWORD", "acceptedServerPassword", "innerAcceptedCredentials"),
)
_ESCAPES = str.maketrans({"\\": r"\\", "\n": r"\n", "\r": r"\r"})


def _given_settings() -> dict[str, str]:
    """Return the SETTING_ variables. A Secret that was made from a file often ends in a newline."""
    return {
        name.removeprefix(_PREFIX): value.rstrip("\r\n")
        for name, value in os.environ.items()
        if name.startswith(_PREFIX)
    }


def _service_ip(service: str) -> str:
    variable = f"{service.upper().replace('-', '_')}_SERVICE_HOST"
    if variable not in os.environ:
        sys.exit(
            f"{variable} is not set: the Service {service} did not exist when this container"
            " started. If the next start fails too, run `helm upgrade` to create it"
        )
    return os.environ[variable]


def _node_settings(port: str) -> dict[str, str]:
    """Return the identity and the addresses of this broker."""
    pod = os.environ["POD_NAME"]
    group, _, ordinal = pod.rpartition("-")
    # A node that joins later lists itself too.
    peers = sorted({*range(int(os.environ["INITIAL_REPLICAS"])), int(ordinal)})
    machine_ip = os.environ.get("BROKER_IP")
    settings = {
        "dLegerSelfId": f"n{ordinal}",
        "dLegerPeers": ";".join(f"n{n}-{group}-{n}.{group}:{_PEER_PORT}" for n in peers),
        "brokerIP1": machine_ip or _service_ip(pod),
    }
    # Clients outside the cluster cannot reach the address of a Service.
    if (service := os.environ.get("LEADER_SERVICE")) and not machine_ip:
        ip = _service_ip(service)
        settings["groupAddress"] = f"[{ip}]:{port}" if ":" in ip else f"{ip}:{port}"
        settings["groupAddressCommand"] = f"mqaddress service {service}"
    return settings


def _stored_file_bytes(store: str) -> int | None:
    """Return the size of the log files with which the volume's store was created."""
    for path in Path(store).glob("dledger-*/identity.json"):
        with suppress(OSError, ValueError, LookupError, TypeError):  # the broker repairs that
            return int(json.loads(path.read_bytes())["segmentBytes"])
    return None


def _size_settings(given: dict[str, str]) -> dict[str, str]:
    """Return the sizes of the store's files; an empty volume gets those of the group's start."""
    stored = _stored_file_bytes(given.get("storePathRootDir", ""))
    volume = os.environ.get("FIRST_VOLUME_SIZE", "")
    if given.keys() & _SIZE_KEYS or stored == _UNITS["Gi"] or not (stored or volume):
        return {}
    try:
        from ledgermq.base import file_sizes  # noqa: PLC0415 (the image of 0.10.0 lacks it)
    except ImportError:
        if stored:
            return {_SIZE_KEYS[0]: str(stored)}
        sys.exit(
            f"this image cannot choose the size of the log files for a volume of {volume}. Use the"
            f" chart's version, or set {_SIZE_KEYS[0]} in broker.settings to the group's value"
        )
    if not stored:
        number = volume.rstrip("MGi")
        disk_bytes = int(float(number) * _UNITS[volume.removeprefix(number)])
        # maxMessageSize may change later, and the result must not.
        stored = file_sizes.fitting_file_bytes(disk_bytes, file_sizes.LARGEST_MESSAGE_BYTES)
    return file_sizes.file_settings(stored)


def _credential(variable: str, key: str) -> str:
    value = os.environ[variable]
    if not value or not value.isprintable():
        sys.exit(
            f"the key {key} of the Secret accounts.secretName is empty, or has a newline or"
            " another control character. Create it with `kubectl create secret --from-literal`"
        )
    return value


def _account_settings() -> dict[str, str]:
    settings = {}
    for variable, key, setting in _INNER_CREDENTIALS:
        if variable in os.environ:
            inner = {"accessKey": "ledgermq-servers", "secretKey": _credential(variable, key)}
            settings[setting] = json.dumps(inner)
    if settings and "LEDGERMQ_ACCESS_KEY" in os.environ:
        admin = {
            "username": _credential("LEDGERMQ_ACCESS_KEY", "adminUser"),
            "password": _credential("LEDGERMQ_SECRET_KEY", "adminPassword"),
        }
        settings["initAuthenticationUser"] = json.dumps(admin)
    return settings


def main(program: str, file: str) -> None:
    """Write `file`, and replace this process with `program`."""
    settings = {"bindAddress": "0.0.0.0"} | _given_settings() | _account_settings()
    if program == "mqbroker":
        settings = _size_settings(settings) | settings | _node_settings(settings["listenPort"])
    lines = (f"{key}={value.translate(_ESCAPES)}\n" for key, value in settings.items())
    Path(file).touch(mode=0o600)
    Path(file).write_text("".join(lines), "utf-8")
    # Pods of an earlier chart lack the variable.
    if (port := os.environ.get("LEDGERMQ_PROBE_PORT")) and not find_spec("ledgermq.process.probes"):
        subprocess.Popen([sys.executable, "-c", _PROBES_OF_OLD_IMAGE, port])
    os.execvp(program, [program, "-c", file])


if __name__ == "__main__":
    main(*sys.argv[1:])

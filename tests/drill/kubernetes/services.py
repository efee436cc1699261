"""Stands in for kube-proxy and the cluster's DNS: TCP forwarders, and a file /etc/hosts."""

import asyncio
import subprocess
from contextlib import suppress
from functools import partial

from tests.drill.kubernetes.control_plane import MACHINES


class Services:
    """Serves cluster IPs, node ports and host ports on the host `client`."""

    def __init__(self, hosts_file):
        self._hosts_file = hosts_file
        self._targets, self._servers = {}, {}
        hosts_file.touch()

    async def update(self, services, slices, pods):
        """Follow the objects of the API server."""
        self._targets = dict(_host_ports(pods))
        names = {"localhost": "127.0.0.1"}
        for service in services:
            name = service["metadata"]["name"]
            own = [
                s for s in slices if s["metadata"]["labels"]["kubernetes.io/service-name"] == name
            ]
            if service["spec"]["clusterIP"] == "None":
                found = (e for s in own for e in _ready(s) if "hostname" in e)
                names |= {f"{e['hostname']}.{name}": e["addresses"][0] for e in found}
            else:
                names[name] = service["spec"]["clusterIP"]
                self._targets |= _service_ports(service["spec"], own)
        self._write_names(names)
        for ip, port in self._targets.keys() - self._servers.keys():
            await asyncio.to_thread(_add_address, ip)
            forward = partial(self._forward, (ip, port))
            self._servers[ip, port] = await asyncio.start_server(forward, ip, port)

    def close(self):
        for server in self._servers.values():
            server.close()

    def _write_names(self, names):
        # In place and never shorter: pods have mounted the file, and may read it at any time.
        with self._hosts_file.open("r+") as file:
            file.write("".join(f"{ip} {name}\n" for name, ip in names.items()).ljust(4000, "\n"))

    async def _forward(self, address, reader, writer):
        try:
            if targets := self._targets.get(address):
                far_reader, far_writer = await asyncio.open_connection(*targets[0])
                await asyncio.gather(_copy(reader, far_writer), _copy(far_reader, writer))
        except OSError, asyncio.CancelledError:
            pass
        finally:
            writer.close()


def _add_address(ip):
    subprocess.run(["ip", "address", "replace", f"{ip}/32", "dev", "eth0"], check=True)


async def _copy(reader, writer):
    try:
        with suppress(OSError):
            while data := await reader.read(1 << 16):
                writer.write(data)
                await writer.drain()
    finally:
        writer.close()


def _ready(endpoint_slice):
    return [e for e in endpoint_slice.get("endpoints") or [] if e["conditions"]["ready"]]


def _service_ports(spec, slices):
    """Yield each address of a Service with those of its ready pods."""
    for port in spec["ports"]:
        targets = [
            (endpoint["addresses"][0], target["port"])
            for each in slices
            for target in each.get("ports") or []
            if target.get("name", "") == port.get("name", "")
            for endpoint in _ready(each)
        ]
        yield (spec["clusterIP"], port["port"]), targets
        if "nodePort" in port:
            yield from (((ip, port["nodePort"]), targets) for ip in MACHINES.values())


def _host_ports(pods):
    for pod in pods:
        status = pod["status"]
        for port in pod["spec"]["containers"][0].get("ports", []):
            if "hostPort" in port and "podIP" in status:
                target = status["podIP"], port["containerPort"]
                yield (status["hostIP"], port["hostPort"]), [target]

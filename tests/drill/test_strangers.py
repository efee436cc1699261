"""Every port of every server, as a program on another machine finds it."""

import asyncio
import os
import re
import socket
import subprocess
import sys
import urllib.error
import urllib.request
from contextlib import ExitStack, contextmanager, suppress
from urllib.parse import urlsplit

import pytest

from ledgermq.dledger.rpc import codec
from ledgermq.remoting.acl.permissions import FileAccounts
from ledgermq.remoting.client import RemotingClient
from ledgermq.remoting.codes import RequestCode, Where
from ledgermq.remoting.command import request
from tests.drill.busy_program import CallFailedError, grpc_call
from tests.support import wait_until
from tests.support.hosts import Hosts

pytestmark = pytest.mark.slow

TEXT, PASSWORD = "order 4711", "of-the-operator"
INNER = 'innerClientAuthenticationCredentials={"accessKey":"servers","secretKey":"of-servers"}\n'
USERS = f"authenticationEnabled=true\nauthorizationEnabled=true\n{INNER}"
FIRST_USER = f'initAuthenticationUser={{"username":"operator","password":"{PASSWORD}"}}\n'
NAME_SERVERS, BROKERS = {9876, 9884}, {10909, 10911, 10919, 10921, 10929, 10931}
RELAY, METRICS = {8088, 8090, 8098, 8100}, {5557, 5558, 5559}
RAFT, HA, GRPC, DASHBOARD = {20911, 20912}, 10932, 8081, 8080
ONLY_HERE = "serves only its own machine"


def files(ip, *, accounts):
    """Return the program and the file of a name server, a group, a master and mqproxy."""
    common = f"namesrvAddr={ip}:9876\n{USERS * accounts}"
    broker = f"{common}{FIRST_USER * accounts}brokerIP1={ip}\n"
    group = f"{broker}enableDLegerCommitLog=true\ndLegerGroup=G\n"
    group += f"dLegerPeers=n0-{ip}:20911;n1-{ip}:20912\n"
    ports = "toolsListenPort=9884\nmetricsPromExporterPort=5558"
    relay = "enableRemotingRelay=true\nremotingListenPort=8090\n"
    return {
        "names": ("namesrv", f"{INNER * accounts}{ports}"),
        "n0": ("broker", f"{group}dLegerSelfId=n0\nmetricsExporterType=PROM"),
        "n1": ("broker", f"{group}dLegerSelfId=n1\nlistenPort=10921"),
        "master": ("broker", f"{broker}brokerName=M\nlistenPort=10931"),
        "proxy": ("proxy", f"{common}{relay}metricsPromExporterPort=5559"),
    }


class Machine:
    """The host `servers`; this thread is on the host `stranger`."""

    def __init__(self, hosts, folder, stack):
        self.hosts, self.folder, self._stack = hosts, folder, stack
        self.ip = hosts.addresses["servers"]
        self.env = os.environ | {"NAMESRV_ADDR": f"{self.ip}:9876", "HOME": str(folder)}

    def _words(self, module, *words):
        return self.hosts.command("servers", sys.executable, "-m", module, *map(str, words))

    def start(self, name, module, *words):
        (home := self.folder / name).mkdir()
        with (home / "output").open("w") as output:
            env = self.env | {"HOME": str(home)}
            words = self._words(module, *words)
            server = subprocess.Popen(words, env=env, stdout=output, stderr=output)
        self._stack.enter_context(server)
        self._stack.callback(server.kill)

    def run(self, module, *words):
        words = self._words(module, *words)
        return subprocess.run(words, env=self.env, capture_output=True, text=True, check=False)

    def mqadmin(self, *words):
        done = self.run("ledgermq.admin.mqadmin", *words)
        return done.stdout + done.stderr

    def ports(self):
        """Return the listening ports, except those on loopback."""
        listed = subprocess.check_output(self.hosts.command("servers", "ss", "-Hltn"), text=True)
        places = (line.split()[3].rpartition(":") for line in listed.splitlines())
        return {int(port) for host, _, port in places if host not in {"127.0.0.1", "[::1]"}}


@contextmanager
def machine_with_servers(folder, *, accounts):
    with Hosts("servers", "stranger") as hosts, ExitStack() as stack:
        machine = Machine(hosts, folder, stack)
        if accounts:
            machine.env |= {"LEDGERMQ_ACCESS_KEY": "operator", "LEDGERMQ_SECRET_KEY": PASSWORD}
        for name, (program, text) in files(machine.ip, accounts=accounts).items():
            (conf := folder / f"{name}.conf").write_text(text)
            machine.start(name, f"ledgermq.{program}", "-c", conf)
        machine.start("dashboard", "ledgermq", "dashboard")
        for broker in "GM":
            send = "sendMessage", "-t", "Orders", "-p", TEXT, "-b", broker, "-i", "0"
            create = "updateTopic", "-t", "Orders", "-c", "DefaultCluster"
            wait_until(lambda: machine.mqadmin(*create) and "SEND_OK" in machine.mqadmin(*send))  # noqa: B023
        known = NAME_SERVERS | BROKERS | RELAY | METRICS | RAFT | {HA, GRPC}
        wait_until(lambda: machine.ports() >= known)
        assert machine.ports() == known, "a new port needs a check in this test"
        with hosts.inside("stranger"):
            yield machine


def replies(ip, port):
    """Return the reply to each request of the protocol, by its code."""
    fields = {"topic": "Orders", "b": "Orders", "consumerGroup": "G", "queueId": "0"}
    fields |= {"brokerName": "G", "namespace": "a", "key": "b", "value": "c"}

    async def ask_all():
        client = RemotingClient()
        try:
            codes = set(RequestCode) - {RequestCode.RELAY_HELLO}
            return {
                c: await client.request(f"{ip}:{port}", request(c, {**fields}), 9000) for c in codes
            }
        finally:
            await client.close()

    return asyncio.run(ask_all())


def exchange(ip, port, data):
    """Return all that a port sends before it closes the connection."""
    received = b""
    with socket.create_connection((ip, port), 10) as opened, suppress(ConnectionResetError):
        opened.sendall(data)
        while part := opened.recv(65536):
            received += part
    return received


def greet_raft(ip, port):
    own, other = ("n0", "n1") if port == min(RAFT) else ("n1", "n0")
    hello = codec.Hello("G", other, own, 0, "a+release9", "b", 1 << 30, "c:1", "n0;n1")
    return exchange(ip, port, codec.encode_hello(codec.Kind.HELLO, hello)).decode("latin-1")


def get(url):
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url) as answer:
            return answer.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.read().decode()


def ask_grpc(ip):
    """Return the error of a call."""
    with pytest.raises(CallFailedError) as failed:
        asyncio.run(grpc_call(GRPC, "a", "QueryRoute", ip, topic={"name": "Orders"}))
    return str(failed.value)


def test_with_accounts_a_stranger_reads_no_message_and_changes_nothing(tmp_path):
    reads = {
        code
        for code in RequestCode
        if code.row.where is Where.NAME_SERVER
        and code.row.permission.file_accounts is FileAccounts.ALL
    }
    with machine_with_servers(tmp_path, accounts=True) as machine:
        ip, route = machine.ip, machine.mqadmin("topicRoute", "-t", "Orders")
        for port in NAME_SERVERS | BROKERS | RELAY:
            found = replies(ip, port)
            served = {code for code, reply in found.items() if reply.code not in {3, 16}}
            assert served <= (set() if port in BROKERS else reads), port
            assert not any(PASSWORD.encode() in reply.body for reply in found.values())
            assert port in BROKERS or found[RequestCode.GET_ROUTEINFO_BY_TOPIC].code == 0
        for port in RAFT:
            assert "does not know the group's secret" in greet_raft(ip, port)
        assert exchange(ip, HA, bytes(8)) == b""
        assert "the client has no accessKey" in ask_grpc(ip)
        for port in METRICS:
            assert TEXT not in get(f"http://{ip}:{port}/metrics")
        printed = re.search(r"http://\S+", (tmp_path / "dashboard/output").read_text())[0]
        assert urlsplit(printed).query.startswith("token=")
        with machine.hosts.inside("servers"):
            assert "that it printed" in get(f"http://127.0.0.1:{DASHBOARD}/messages?topic=Orders")
        assert machine.mqadmin("topicRoute", "-t", "Orders") == route
        assert machine.mqadmin("consumeMessage", "-t", "Orders").count(TEXT) == 2
        assert "anyone can change the routes" not in machine.mqadmin("doctor")
        assert "success" in machine.mqadmin("deleteTopic", "-t", "Orders", "-c", "DefaultCluster")


def test_without_settings_every_port_refuses_a_stranger(tmp_path):
    with machine_with_servers(tmp_path, accounts=False) as machine:
        ip = machine.ip
        for port in NAME_SERVERS | BROKERS | RELAY:
            assert all(ONLY_HERE in reply.remark for reply in replies(ip, port).values()), port
        assert all(ONLY_HERE in greet_raft(ip, port) for port in RAFT)
        assert all(ONLY_HERE in get(f"http://{ip}:{port}/metrics") for port in METRICS)
        assert ONLY_HERE in ask_grpc(ip)
        assert exchange(ip, HA, bytes(8)) == b""
        logged = (tmp_path / "names/logs/rocketmqlogs/namesrv.log").read_text()
        assert f"{machine.hosts.addresses['stranger']} is refused" in logged


def test_a_machine_is_not_ready_beside_a_server_that_has_refused_to_start(tmp_path):
    with Hosts("servers", "stranger") as hosts, ExitStack() as stack:
        machine = Machine(hosts, tmp_path, stack)
        elsewhere = f"{hosts.addresses['stranger']}:9876"
        for module, words in (("namesrv", ["--check-access"]), ("broker", ["-n", elsewhere])):
            done = machine.run(f"ledgermq.{module}", *words)
            assert (done.returncode, "bindAddress=0.0.0.0" in done.stderr) == (1, True)
            ready = machine.run("ledgermq", "ready")
            assert (ready.returncode, f"mq{module} has refused" in ready.stdout) == (1, True)
            machine.env["BIND_ADDRESS"] = "0.0.0.0"
            assert machine.run(f"ledgermq.{module}", "--check-access").returncode == 0
            assert "has refused" not in machine.run("ledgermq", "ready").stdout
            del machine.env["BIND_ADDRESS"]

"""The four steps of docs/deploy.md and the recipes of docs/drills.md, on hosts with systemd.

The hosts have installed a wheel. The operator has a host too, and reaches the others by ssh.
"""

import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import yaml

from tests.drill.fast_try import ROOT
from tests.drill.hosts import Host, Lan, missing, run
from tests.interop import grpc_clients, jvm
from tests.interop.old_clients import python_package
from tests.support import wait_until
from tests.unit.docs.blocks import blocks_of, console_block

LACKS = [tool for tool in ("ssh", "sshd", "sudo", "iptables", "mvn") if not shutil.which(tool)]
pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(1500),
    pytest.mark.skipif(bool(missing() or LACKS), reason=missing() or f"needs {', '.join(LACKS)}"),
]

OPERATOR, *MACHINES, NEW = (f"192.168.0.{n}" for n in range(10, 15))
JAVA_VERSION = "5.3.3"
SERVE_SSH = """
useradd --create-home --password '*' admin
echo 'admin ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/admin
echo "127.0.0.1 $(hostname)" >>/etc/hosts
mkdir -p /run/sshd
printf '%s\\n' 'AuthorizedKeysFile /srv/key.pub' 'Subsystem sftp internal-sftp' >/srv/sshd_config
systemd-run --quiet "$(command -v sshd)" -D -f /srv/sshd_config -h /srv/key
"""
USE_SSH = """Host *
User admin
IdentityFile /srv/key
IdentitiesOnly yes
StrictHostKeyChecking no
UserKnownHostsFile /dev/null
LogLevel QUIET
ConnectionAttempts 10
"""
CLASSIC = """
import org.apache.rocketmq.acl.common.*;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.message.Message;

public class Classic {
    public static void main(String[] arguments) throws Exception {
        var producer = new DefaultMQProducer("shop", SETTINGS);
        producer.start();
        producer.send(new Message("Orders", "classic".getBytes()), 20000);
        Runtime.getRuntime().halt(0);
    }
}
"""
GRPC_JAVA = """
import org.apache.rocketmq.client.apis.*;

public class Grpc {
    public static void main(String[] arguments) throws Exception {
        var provider = ClientServiceProvider.loadService();
        var settings = SETTINGS.setRequestTimeout(java.time.Duration.ofSeconds(20)).build();
        var builder = provider.newProducerBuilder().setClientConfiguration(settings);
        var message = provider.newMessageBuilder().setTopic("Orders");
        builder.setTopics("Orders").build().send(message.setBody("grpc-java".getBytes()).build());
        Runtime.getRuntime().halt(0);
    }
}
"""
GRPC_PYTHON = """
import os
from rocketmq import ClientConfiguration, Credentials, Message, Producer
from rocketmq.v5.util.misc import Misc

Misc.get_local_ip = staticmethod(lambda: "127.0.0.1")  # It would look up a public address.
producer = Producer(SETTINGS, ["Orders"], OPTION)
producer.startup()
message = Message()
message.topic, message.body = "Orders", b"grpc-python"
producer.send(message)
os._exit(0)
"""
PYTHON = """
from ledgermq import sync, testing

with sync.Admin() as admin, sync.Producer("shop") as producer:
    admin.create_topic("Orders")
    producer.send("Orders", "python", key="a")
bodies = []
worker = sync.SimpleConsumer("stock", "Orders", start="earliest", ordered=True)
testing.drain(worker, lambda message: bodies.append(message.body.decode()))
print(*sorted(bodies))
"""
SCRAPE = """import sys, urllib.request as r
header = {"Authorization": f"Bearer {sys.argv[2]}"}
print(r.urlopen(r.Request(f"http://{sys.argv[1]}/metrics", headers=header), timeout=10).read())
"""


def step(word: str) -> str:
    """The first block of docs/deploy.md, or else of docs/membership.md, that has this text."""
    blocks = [*blocks_of(ROOT / "docs/deploy.md"), *blocks_of(ROOT / "docs/membership.md")]
    return next(block.text for block in blocks if word in block.text)


def type_block(host: Host, text: str, answers: str = "") -> str:
    """Type a block; its commands read `answers`, and not the lines that follow."""
    (host.root / "srv/answers").write_text(answers)
    return host.type(f"{{\n{text}\n}} </srv/answers", text)


class Site:
    """Hosts on which ledgermq is installed at their first use."""

    def __init__(self, lan: Lan, wheel: str) -> None:
        self._lan, self._wheel, self._ready = lan, wheel, set[str]()
        self.operator = self.host(OPERATOR)
        (self.operator.root / "etc/ssh/ssh_config").write_text(USE_SSH)
        self.operator.type('export PATH="/opt/ledgermq/bin:$PATH"', "the operator's PATH")

    def host(self, address: str) -> Host:
        host = self._lan.host(address)
        if address not in self._ready:
            self._ready.add(address)
            type_block(host, step("pip install").replace("'.[dashboard]'", self._wheel))
            type_block(host, SERVE_SSH)
        return host

    def type(self, text: str, answers: str = "") -> str:
        return type_block(self.operator, text, answers)

    def fails(self, command: str) -> str:
        return self.type(f"if {command}; then false; fi")

    def follow(self, printed: str) -> str:
        """Type the commands that `init` has printed; one with sudo where its step says."""
        shown, addresses = "", []
        for line in printed.splitlines():
            if not line.startswith("  "):
                addresses = re.findall(r"192\.168\.0\.\d+", line)
            elif line.startswith("  sudo"):
                shown += "".join(type_block(self.host(each), line) for each in addresses)
            else:
                shown += self.type(line)
        return shown

    @contextmanager
    def under_load(self) -> Iterator[None]:
        log = self.operator.root / "srv/load.log"
        log.write_text("")
        self.type(f"ledgermq load >/srv/{log.name} 2>&1 & load=$!")
        wait_until(lambda: re.search("received [1-9]", log.read_text()), 60, "the load")
        yield
        self.type(f"kill $load; wait $load || {{ cat /srv/{log.name}; false; }}")
        assert re.search(r"lost 0\nNothing is lost.\n", log.read_text()), log.read_text()


@pytest.fixture(scope="module")
def wheels(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The wheel and those of its dependencies, built without a compiler."""
    folder = tmp_path_factory.mktemp("wheels")
    pip = [sys.executable, "-m", "pip", "wheel", "--quiet", "-w", str(folder), str(ROOT)]
    subprocess.run(pip, check=True, timeout=300, env=os.environ | {"HATCH_BUILD_NO_HOOKS": "true"})
    run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", folder / "key")
    return folder


@pytest.fixture(scope="module")
def libraries() -> dict[str, str]:
    """Fetch the clients first, because the hosts have no way out."""
    return {
        "classic": jvm.class_path(JAVA_VERSION, "rocketmq-tools"),
        "grpc": jvm.class_path(grpc_clients.JAVA_VERSION, "rocketmq-client-java"),
        "python": str(python_package(grpc_clients.PYTHON, with_dependencies=True)),
    }


@pytest.fixture
def site(wheels: Path, libraries: dict[str, str], tmp_path: Path) -> Iterator[Site]:
    def prepare(root: Path) -> None:
        (root / "srv/ledgermq").mkdir(parents=True)
        shutil.copytree(wheels, root / "wheels")
        for name in ("key", "key.pub"):
            shutil.copy(wheels / name, root / "srv")

    lan = Lan(tmp_path, {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": "/wheels"}, prepare)
    try:
        [wheel] = wheels.glob("ledgermq-*.whl")
        opened = Site(lan, f"/wheels/{wheel.name}")
        for address in MACHINES:
            opened.host(address)
        yield opened
    finally:
        lan.close()


def check_programs(site: Site, libraries: dict[str, str]) -> None:
    """Each program has only the settings that createProfile has printed for it."""
    printed = site.type(step("createProfile"))
    sections = re.findall(r"(?m)^(\w.*):\n((?:  .*\n)+)", printed)
    profile, classic, _spring, grpc_java, grpc_python = (
        [line.strip() for line in lines.splitlines()] for _, lines in sections
    )
    sources = {
        "Classic.java": CLASSIC.replace("SETTINGS", classic[0]),
        "Grpc.java": GRPC_JAVA.replace("SETTINGS", grpc_java[0]),
        "sender.py": GRPC_PYTHON.replace("SETTINGS", grpc_python[0]).replace(
            "OPTION", grpc_python[1]
        ),
        "worker.py": PYTHON,
    }
    for name, text in sources.items():
        (site.operator.root / "srv" / name).write_text(text)
    flags = shlex.join([*jvm.QUICK_FLAGS, *jvm.isolation(Path("/srv"))])
    tools = "/srv/tools/conf/tools.yml"
    site.type(f"""(
        unset LEDGERMQ_PROFILE
        mkdir -p $(dirname {tools}) && cp prod/operator.profile {tools} && cd /
        {classic[1]} {flags} -cp '{libraries["classic"]}' /srv/Classic.java
        java {flags} -cp '{libraries["grpc"]}' /srv/Grpc.java
        {grpc_python[2]}
        PYTHONPATH='{libraries["python"]}' {sys.executable} /srv/sender.py
    )""")
    assert site.type(f"({profile[0]}; cd /; python /srv/worker.py)").endswith(
        "classic grpc-java grpc-python python\n"
    )
    assert "no permission" in site.fails(f"({profile[0]}; mqadmin sendMessage -t Bills -p 1)")
    java_admin = f"{classic[1]} {flags} -cp '{libraries['classic']}'"
    java_admin += " org.apache.rocketmq.tools.command.MQAdminStartup"
    for words, shown in (
        ("listUser -c RaftCluster", "(?m)^shop "),
        ("topicList", "Orders"),
        (f"getNamesrvConfig -n {MACHINES[0]}:9876", "listenPort"),
    ):
        assert re.search(shown, site.type(f"ROCKETMQ_HOME=/srv/tools {java_admin} {words}"))


def check_stranger(site: Site) -> None:
    """Without keys nothing can be read or changed, with TLS or without."""
    changes = (
        "consumeMessage -t Orders", "sendMessage -t Orders -p 1", "wipeWritePerm -b RaftNode00",
        "deleteTopic -c RaftCluster -t Orders", "updateKvConfig -s a -k b -v c",
        "createUser -c RaftCluster -u stranger -p stranger", "topicList", "getNamesrvConfig",
    )  # fmt: skip
    for tls in ("false", "true"):
        for words in changes:
            mqadmin = f"env -u LEDGERMQ_PROFILE tls.enable={tls} mqadmin"
            assert "grpc-java" not in site.fails(f"{mqadmin} {words} -n {MACHINES[0]}:9876")
    assert "grpc-java" in site.type("mqadmin consumeMessage -t Orders")
    site.type("mqadmin sendMessage -t Orders -p 1")
    [job] = yaml.safe_load(site.type("cat prod/prometheus.yml"))["scrape_configs"]
    for target in job["static_configs"][0]["targets"]:
        assert "401" in site.fails(f"python -c '{SCRAPE}' {target} guessed")
        token = job["authorization"]["credentials"]
        assert "process_cpu" in site.type(f"python -c '{SCRAPE}' {target} {token}")
    for name in (
        "/etc/ledgermq/broker.conf",
        "/etc/ledgermq/server.pem",
        "/var/lib/ledgermq/broker/store",
    ):
        site.type(f"ssh {MACHINES[0]} 'sudo test -r {name} && ! test -r {name}'")


def served_certificates(site: Site, addresses: list[str]) -> set[str]:
    show = "import ssl, sys; print(hash(ssl.get_server_certificate((sys.argv[1], sys.argv[2]))))"
    places = [f"{address} {port}" for address in addresses for port in (9876, 10911, 8081)]
    return {site.type(f"PYTHONHASHSEED=0 python -c '{show}' {place}") for place in places}


def test_from_empty_machines_to_a_replacement_and_a_renewal(site, libraries):
    site.type(step("ledgermq init"))
    joined = site.type(step("ledgermq join"))
    assert re.search(r"waits for .*n1.*n2", joined), joined
    assert "n2 is ready" in joined, joined
    assert site.type(step("LEDGERMQ_PROFILE")).count("FOLLOWER") == 2
    said = site.type(step("ledgermq drill"), "y\n")
    assert re.search(r"lost +0\n(.*\n)*Warning: .* no group address.*\nVerdict: passed", said), said
    assert step("ledgermq drill") == console_block(ROOT / "docs/drills.md", "systemctl kill")
    assert "Verdict: passed" in site.type(console_block(ROOT / "docs/drills.md", "iptables"), "y\n")
    assert "ledgermq-" not in site.type("mqadmin topicList")

    check_programs(site, libraries)
    check_stranger(site)

    site.host(NEW)
    with site.under_load():
        site.follow(site.type(step(NEW)))
        members = [*MACHINES[:2], NEW]
        old = served_certificates(site, members)
        show_pids = (
            "systemctl show -p MainPID ledgermq-namesrv ledgermq-broker@broker ledgermq-proxy"
        )
        pids = site.host(NEW).type(show_pids, "pids")
        assert "Installed /etc/ledgermq/server.pem" in site.follow(site.type(step("init prod\n")))
        wait_until(lambda: not old & served_certificates(site, members), 30, "new certificates")
        assert site.host(NEW).type(show_pids, "pids") == pids
    assert re.findall(r" (n\d) ", site.type("mqadmin groupStatus | sort -k 2")) == [
        "n0",
        "n1",
        "n3",
    ]
    assert "Verdict: passed" in site.type("ledgermq drill --yes --max-pause 3s")
    site.type("mqadmin doctor")
    check_lost_folder(site, members)


def check_lost_folder(site: Site, members: list[str]) -> None:
    """A client with the old CA works until the last step, and the messages stay."""
    old = served_certificates(site, members)
    site.type("mv prod lost")
    printed = site.type(console_block(ROOT / "docs/reference/deployment.md", "--recover"))
    joins, _, renewal = printed.partition("2. Give every client")
    with site.under_load():
        site.follow(joins)
        site.type("LEDGERMQ_PROFILE=lost/shop.profile mqadmin sendMessage -t Orders -p 1")
        assert served_certificates(site, members) == old
        site.type("cp prod/ca.pem lost/")
        site.follow(site.follow(renewal))
        wait_until(lambda: not old & served_certificates(site, members), 30, "new certificates")
    site.type("LEDGERMQ_PROFILE=lost/shop.profile mqadmin sendMessage -t Orders -p 1")
    assert "Verdict: passed" in site.type(step("ledgermq drill"), "y\n")
    assert "grpc-java" in site.type("mqadmin consumeMessage -t Orders")


def test_names_a_floating_ip_and_plain_clients(site):
    names = [f"mq-{n}.example.com" for n in range(3)]
    lines = "".join(f"{a} {name} mq.example.com\n" for a, name in zip(MACHINES, names, strict=True))
    for address in (OPERATOR, *MACHINES):
        with (site.host(address).root / "etc/hosts").open("a") as file:
            file.write(lines)
    options = "--name mq.example.com --floating-ip 192.168.0.100 --allow-plain"
    printed = site.type(f"ledgermq init prod {' '.join(names)} {options}")
    site.type(f"scp prod/n1.bundle {names[0]}:")
    wrong = site.fails(f"ssh {names[0]} sudo /opt/ledgermq/bin/ledgermq join n1.bundle")
    assert "Use n0.bundle here" in wrong
    said = site.follow(printed.replace("ledgermq drill", "ledgermq drill --yes"))
    assert "Verdict: passed" in said, said
    assert "no group address" not in said
    assert '"mq.example.com:8081"' in said
    site.type("env tls.enable=false mqadmin sendMessage -t Orders -p plain")
    site.type("mqadmin brokerStatus -b 192.168.0.100:10911")

    # A new machine at the address of a lost one needs only the same bundle.
    units = "ledgermq-namesrv ledgermq-broker@broker ledgermq-proxy"
    lost = f"systemctl stop {units}; rm -r /etc/ledgermq /var/lib/ledgermq"
    type_block(site.host(MACHINES[2]), lost)
    assert "n2 is ready" in site.follow(next(x for x in printed.splitlines() if "n2.bundle" in x))
    site.type("mqadmin doctor")


def test_ipv6_without_systemd_and_what_join_refuses(site):
    addresses = [f"fd00::{n}" for n in (10, 11, 12, 13)]
    for old, new in zip((OPERATOR, *MACHINES), addresses, strict=True):
        site.host(old).type(f"ip address add {new}/64 dev eth0 nodad", "IPv6")
    printed = site.type(f"ledgermq init prod {' '.join(addresses[1:])}")
    *with_systemd, last = (line for line in printed.splitlines() if "scp " in line)
    site.follow("\n".join(with_systemd))
    site.type(last.partition(" && ")[0])
    host, join = site.host(MACHINES[2]), "/opt/ledgermq/bin/ledgermq join ~admin/n2.bundle"

    def refusal(command: str) -> str:
        return type_block(host, f"if {command}; then false; fi")

    assert "needs root" in refusal(f"runuser -u admin -- {join}")
    type_block(host, "cp -a /opt/ledgermq-1 ~admin/venv")
    in_home = "~admin/venv/bin/python " + join
    assert "cannot see home folders" in refusal(in_home)
    type_block(host, "chmod 700 /opt/ledgermq-1")
    assert "as the user ledgermq" in refusal(join)
    type_block(
        host,
        "chmod 755 /opt/ledgermq-1; chown 0 /etc/ledgermq/ca.pem; chmod 600 /etc/ledgermq/ca.pem",
    )
    assert re.search(r"(?s)As the user ledgermq.*ca\.pem", refusal(join))
    type_block(host, "chmod 644 /etc/ledgermq/ca.pem")

    said = type_block(host, f"unshare -m sh -c 'mount -t tmpfs none /run/systemd; {join}'")
    for command in re.findall(r"(?m)^  (runuser .*)", said):
        type_block(host, f"{command} >/dev/null 2>&1 &")
    site.type("export LEDGERMQ_PROFILE=prod/operator.profile")
    status = "mqadmin groupStatus || true"
    wait_until(lambda: re.search(r"(?s)(?=.*LEADER)(.*FOLLOWER){2}", site.type(status)), 60, said)
    kill = "ssh {host} sudo systemctl restart ledgermq-broker@broker"
    site.type("mqadmin transferLeader -b RaftNode00 -i n0")
    assert "Verdict: passed" in site.type(f"ledgermq drill --yes --fault '{kill}'")

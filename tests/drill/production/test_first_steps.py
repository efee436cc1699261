"""The four steps of docs/deploy.md and the recipes of docs/drills.md, on hosts with systemd.

The hosts begin empty. The operator has a host too, and reaches the others by ssh.
"""

import re
import shlex
import sys
from pathlib import Path

import yaml

from tests.drill.fast_try import ROOT
from tests.drill.production.site import (
    MACHINES,
    MARKS,
    NEW,
    OPERATOR,
    UNITS,
    Site,
    served_certificates,
    step,
    type_block,
)
from tests.interop import jvm
from tests.support import wait_until
from tests.unit.docs.blocks import console_block

pytestmark = MARKS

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


def test_from_empty_machines_to_a_replacement_and_a_renewal(libraries, site):
    site.type(step("ledgermq init"))
    assert "Nothing was changed" in site.fails("ledgermq apply prod --package /wheels", "n\n")
    assert not site.at(MACHINES[0], "ls -A /opt /etc /var/lib | grep ledgermq || true")
    said = site.type(step("ledgermq apply"), "y\n")
    assert re.search(r"lost +0\n(.*\n)*Verdict: passed", said), said
    assert "compiled" in site.at(MACHINES[0], "/opt/ledgermq/bin/mqbroker --version")
    assert site.type(step("LEDGERMQ_PROFILE")).count("FOLLOWER") == 2
    said = site.type(step("ledgermq drill"), "y\n")
    assert re.search(r"lost +0\n(.*\n)*Warning: .* no group address.*\nVerdict: passed", said), said
    assert step("ledgermq drill") == console_block(ROOT / "docs/drills.md", "systemctl kill")
    assert "Verdict: passed" in site.type(console_block(ROOT / "docs/drills.md", "iptables"), "y\n")
    assert "ledgermq-" not in site.type("mqadmin topicList")

    check_programs(site, libraries)
    check_stranger(site)

    assert "has the C extensions" not in site.apply(), "the same build stays"
    site.host(NEW)
    with site.under_load():
        said = site.type(step(NEW), "y\n")
        assert f"Stopped the servers of {MACHINES[2]}" in said, said
        members = [*MACHINES[:2], NEW]
        old, pids = served_certificates(site, members), site.pids(members)
        assert "Installed server.pem" in site.type(step("init prod\n"), "y\n")
        wait_until(lambda: not old & served_certificates(site, members), 30, "new certificates")
        assert site.pids(members) == pids
        assert "fileReservedTime: (no line) -> 168" in site.type(step("fileReservedTime"), "y\n")
    assert site.members() == ["n0", "n1", "n3"]
    assert site.pids([MACHINES[2]]) == ["0"] * 3
    site.at(MACHINES[2], "ls /var/lib/ledgermq/broker/store/*")
    assert "Verdict: passed" in site.type("ledgermq drill --yes --max-pause 3s")
    site.type("mqadmin doctor")
    check_lost_folder(site, members)


def check_lost_folder(site: Site, members: list[str]) -> None:
    """A client with the old CA works until the last step, and the messages stay."""
    old = served_certificates(site, members)
    site.type("mv prod lost")
    site.type(step("--recover"))
    with site.under_load():
        assert "restart" not in site.apply(), "the operator's own keys have returned"
        site.type("LEDGERMQ_PROFILE=lost/shop.profile mqadmin sendMessage -t Orders -p 1")
        assert served_certificates(site, members) == old
        site.type("cp prod/ca.pem lost/; ledgermq init prod --new-certificates")
        assert "Clients that lack the folder's present ca.pem" in site.apply()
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
    site.apply()
    site.type(f"scp prod/n1.bundle {names[0]}:")
    wrong = site.fails(f"ssh {names[0]} sudo /opt/ledgermq/bin/ledgermq join n1.bundle")
    assert "Use n0.bundle here" in wrong
    said = site.type("\n".join(re.findall(r"(?m)^  .*", printed)[1:]), "y\n")
    assert "Verdict: passed" in said, said
    assert "no group address" not in said
    assert '"mq.example.com:8081"' in said
    site.type("env tls.enable=false mqadmin sendMessage -t Orders -p plain")
    site.type("mqadmin brokerStatus -b 192.168.0.100:10911")

    # A new machine at the address of a lost one needs nothing more.
    site.at(MACHINES[2], f"systemctl stop {UNITS}; rm -r /etc/ledgermq /var/lib/ledgermq")
    site.apply()

    site.type("ledgermq init prod --floating-ip 192.168.0.101 --tls-only")
    with site.under_load():
        said = site.apply()
    assert "Clients without TLS will be cut off" in said
    assert "Clients that cannot reach 192.168.0.101:10911" in said
    site.fails("env tls.enable=false mqadmin sendMessage -t Orders -p plain")
    site.type("mqadmin brokerStatus -b 192.168.0.101:10911")
    assert not any("0.100/" in site.at(each, "ip address") for each in MACHINES)
    site.at(MACHINES[0], "systemctl cat ledgermq-broker@broker | grep '0.101 down'")
    site.type("mqadmin doctor")


def test_join_with_ipv6_without_systemd_and_what_it_refuses(site):
    addresses = [f"fd00::{n}" for n in (10, 11, 12, 13)]
    for old, new in zip((OPERATOR, *MACHINES), addresses, strict=True):
        site.host(old).type(f"ip address add {new}/64 dev eth0 nodad", "IPv6")
    site.type(f"ledgermq init prod {' '.join(addresses[1:])}")
    by_hand = step("ledgermq join")
    by_hand = by_hand.replace("'.[dashboard]'", "/wheels/ledgermq-*.whl")
    for number, address in enumerate(MACHINES):
        site.type(f"scp prod/n{number}.bundle {address}:")
        steps = by_hand.replace("n0.bundle", f"~admin/n{number}.bundle")
        said = site.at(address, steps if number < 2 else steps.rstrip().rpartition("\n")[0])
        assert number or re.search(r"waits for .*n1.*n2", said), said
    host, join = site.host(MACHINES[2]), "/opt/ledgermq-1/bin/ledgermq join ~admin/n2.bundle"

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

"""One `ledgermq apply` upgrades a cluster that the last release's `init` and `join` have made.

Another one rolls it back.
"""

import re
import shlex
import shutil
import sys
from pathlib import Path

import pytest

from tests.drill.production.site import MACHINES, MARKS, OPERATOR, SHARED, Site, build_wheel, step
from tests.interop import jvm
from tests.support import releases, wait_until

pytestmark = MARKS

SECOND_GROUP = """
cd /etc/ledgermq
sed 's/RaftNode00/RaftNode01/; s/:20911/:20921/g; s/=5557/=5567/; s|mq/broker/|mq/second/|' \\
    broker.conf >second.conf
echo listenPort=10921 >>second.conf
chown ledgermq: second.conf
printf '# Ours\\r\\nfileReservedTime = 100\\r\\n' >>broker.conf
echo rocketmq.config.namesrvAddr=127.0.0.1:9876 >dashboard.conf
echo '# Ours' >>/etc/systemd/system/ledgermq-proxy.service
systemctl daemon-reload
systemctl enable --now ledgermq-broker@second
"""
# Both print each message that was acknowledged, until the file /srv/stop exists.
JAVA = """
import java.nio.file.*;
import org.apache.rocketmq.acl.common.*;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.message.Message;

public class Classic {
    public static void main(String[] arguments) throws Exception {
        var producer = new DefaultMQProducer("shop", SETTINGS);
        producer.start();
        for (int n = 0; !Files.exists(Path.of("/srv/stop")); n++) {
            try {
                producer.send(new Message("Orders", ("java-" + n).getBytes()));
                System.out.println("java-" + n);
            } catch (Exception e) {
                System.out.println("failed");
            }
            Thread.sleep(100);
        }
        Runtime.getRuntime().halt(0);
    }
}
"""
GRPC = """
import itertools, os, time
from rocketmq import ClientConfiguration, Credentials, Message, Producer
from rocketmq.v5.util.misc import Misc

Misc.get_local_ip = staticmethod(lambda: "127.0.0.1")  # It would look up a public address.
producer = Producer(SETTINGS, ["Orders"], OPTION)
producer.startup()
for n in itertools.count():
    message = Message()
    message.topic, message.body = "Orders", b"grpc-%d" % n
    try:
        producer.send(message)
        print(f"grpc-{n}", flush=True)
    except Exception:
        print("failed", flush=True)
    time.sleep(0.1)
    if os.path.exists("/srv/stop"):
        os._exit(0)
"""
READ = """
from ledgermq import sync, testing

messages = []
testing.drain(sync.SimpleConsumer("stock", "Orders"), messages.append)
print(*(message.body.decode() for message in messages))
"""


@pytest.fixture(scope="module")
def old_wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    source, folder = (tmp_path_factory.mktemp(name) for name in ("source", "old"))
    releases.extract(releases.RELEASES[-1], source)
    build_wheel(source, folder)
    return folder


def start_programs(site: Site, libraries: dict[str, str]) -> list[Path]:
    printed = site.type("mqadmin createProfile -u shop -t Orders -g stock")
    site.type("mqadmin updateTopic -c RaftCluster -t Orders")
    sections = re.findall(r"(?m)^(\w.*):\n((?:  .*\n)+)", printed)
    _, classic, _, _, grpc = ([x.strip() for x in lines.splitlines()] for _, lines in sections)
    srv = site.operator.root / "srv"
    (srv / "Classic.java").write_text(JAVA.replace("SETTINGS", classic[0]))
    (srv / "sender.py").write_text(GRPC.replace("SETTINGS", grpc[0]).replace("OPTION", grpc[1]))
    flags = shlex.join([*jvm.QUICK_FLAGS, *jvm.isolation(Path("/srv"))])
    site.type(f"""
        {classic[1]} {flags} -cp '{libraries["classic"]}' /srv/Classic.java >/srv/java.log 2>&1 &
        ({grpc[2]}; cd /; PYTHONPATH='{libraries["python"]}' exec {sys.executable} /srv/sender.py
        ) >/srv/grpc.log 2>&1 &
    """)
    return [srv / "java.log", srv / "grpc.log"]


def acknowledged(log: Path) -> list[str]:
    return re.findall(r"(?m)^(?:java|grpc)-\d+$", log.read_text()) if log.exists() else []


def await_sends(logs: list[Path]) -> None:
    for log in logs:
        count = len(acknowledged(log))
        wait_until(lambda f=log, n=count: len(acknowledged(f)) > n + 3, 90, f"sends in {log}")


def check_refusals(site: Site) -> None:
    """The earlier release refuses a store: first in advance, and then only at its start."""
    pids, identity = site.pids(), "/var/lib/ledgermq/second/store/dledger-n1/identity.json"
    site.at(MACHINES[1], f"""sed -i.good 's/"version": *[0-9]*/"version": 99/' {identity}""")
    assert re.search(r"(?s)cannot read the store.*99", site.apply("--rollback", fails=True))
    assert site.pids() == pids
    site.at(MACHINES[1], f"mv {identity}.good {identity}")

    guard = "ExecStartPre=/bin/sh -c '! readlink /opt/ledgermq | grep -x /opt/ledgermq-1'"
    folder = "/etc/systemd/system/ledgermq-broker@broker.service.d"
    for address in MACHINES:
        site.at(address, f'mkdir {folder}; printf "[Service]\\n{guard}" >{folder}/own.conf')
    assert "The rollback has failed" in site.apply("--rollback", fails=True)
    assert "0" not in site.pids()
    for address in MACHINES:
        site.at(address, f"test $(readlink /opt/ledgermq) != /opt/ledgermq-1; rm -r {folder}")
    site.apply()


def test_an_edited_cluster_of_the_last_release_with_a_second_group(old_wheel, libraries, site):
    for address in (OPERATOR, *MACHINES):
        shutil.copytree(old_wheel, site.host(address).root / "old")
        site.install(address, "/opt/ledgermq-1", "/old")
    site.type(f"/opt/ledgermq-1/bin/ledgermq init prod {' '.join(MACHINES)}")
    for number, address in enumerate(MACHINES):
        bundle = f"n{number}.bundle"
        site.type(f"scp prod/{bundle} {address}:")
        site.at(address, f"/opt/ledgermq-1/bin/ledgermq join ~admin/{bundle}\n({SECOND_GROUP})")
    site.at(
        MACHINES[0], "systemctl enable --now ledgermq-dashboard; python3.14 -m venv /opt/ledgermq-0"
    )
    site.type('export LEDGERMQ_PROFILE="$PWD/prod/operator.profile"')
    status = "mqadmin groupStatus || true"
    wait_until(lambda: site.type(status).count("FOLLOWER") == 4, 90, "both groups")
    logs = start_programs(site, libraries)
    await_sends(logs)
    files = site.at(MACHINES[1], "cat /etc/ledgermq/*.conf")

    said = site.apply()
    assert re.search(r"(?s)Upgrade from \S+\n1\. .*doctor:.*release: 0\.10\.0.* ->", said)
    assert "ledgermq-proxy.service on 192.168.0.11 was edited" in said
    order = re.findall(r"(?m)^Restarting ledgermq-(\S+)", said)
    kinds = ["namesrv", "broker@broker", "broker@second", "proxy"]
    assert order == [kind for kind in kinds for _ in MACHINES] + ["dashboard"]
    assert re.search(r"(?s)RaftNode00\n.*lost +0\n.*RaftNode01\n.*lost +0\n.*: passed\n$", said)
    assert not re.search(r"k[0-9a-f]{48}", said), "a password"
    assert site.at(MACHINES[1], "cat /etc/ledgermq/*.conf") == files
    assert "Removed /opt/ledgermq-0 " in said
    assert "ledgermq-1/" not in site.at(MACHINES[0], "ls /opt/ledgermq-1 && ps -eo args")
    site.at(MACHINES[2], "/opt/ledgermq/bin/python -c 'import aiohttp'")
    await_sends(logs)
    site.type("mqadmin doctor")

    check_refusals(site)
    site.type("echo deleteWhen=05 >>prod/settings/broker.conf")
    said = site.type(step("--rollback"), "y\n")
    print(said)
    order = re.findall(r"Restarting ledgermq-(\S+)", said)
    assert order == ["proxy"] * 3 + ["dashboard"] + [
        k for k in (*kinds[1:3], "namesrv") for _ in MACHINES
    ]
    assert re.search(r"(?s)RaftNode00\n.*lost +0\n.*RaftNode01\n.*lost +0\n.*: passed\n$", said)
    assert site.at(MACHINES[1], "cat /etc/ledgermq/*.conf") == files
    for address in MACHINES:
        programs = site.at(address, "ps -u ledgermq -o args=").splitlines()
        assert {program.split("/")[2] for program in programs} == {"ledgermq-1"}
    assert site.apply("--rollback").count("matches the folder") == 3
    await_sends(logs)

    site.type(f"echo tieredStoreFilePath={SHARED} >>prod/settings/broker.conf")
    assert "Installing" not in site.apply()
    wait_until(lambda: "RaftNode01" in site.type(f"find {SHARED} -type f"), 60, "the archive")
    await_sends(logs)
    site.type("touch /srv/stop; wait")
    stored = set(site.type(f"python - <<'END'{READ}END").split())
    assert {body for log in logs for body in acknowledged(log)} <= stored

    info = "/opt/ledgermq/lib/python*/site-packages/ledgermq"
    site.at(MACHINES[2], f"cd {info}/..; mv ledgermq-*.dist-info ledgermq-99.0.dist-info")
    assert "this is the older" in site.apply(fails=True)

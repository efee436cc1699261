"""`ledgermq apply` with changed settings, interruptions, and a second operator."""

import json
import re
import time

from tests.drill.production.site import MACHINES, MARKS, NEW, Site, served_certificates
from tests.support import wait_until

pytestmark = MARKS

CONF = "/etc/ledgermq/broker.conf"
# Running servers take no expired certificate, so these have 30 s left.
EXPIRED = """
from datetime import datetime, timedelta
from ledgermq.deploy import bundle, certificates
from ledgermq.local import cli
import pathlib

class Earlier(datetime):
    now = classmethod(lambda cls, tz=None: datetime.now(tz) - timedelta(800, -30))

authority = certificates.Authority.load(pathlib.Path("prod/ca.key").read_bytes())
certificates.datetime = Earlier
for n in range(3):
    pathlib.Path(f"n{n}.pem").write_bytes(authority.issue(f"n{n}", [f"192.168.0.1{n + 1}"]))
"""


def set_keys(site: Site, *lines: str, kind: str = "broker") -> None:
    text = "".join(f"{line}\n" for line in lines)
    (site.operator.root / f"srv/ledgermq/prod/settings/{kind}.conf").write_text(text)


def values(site: Site, key: str) -> list[str]:
    return [site.at(each, f"sed -n 's/^{key}=//p' {CONF}").strip() for each in MACHINES]


def restarted(said: str) -> list[str]:
    return re.findall(r"(?m)^Restarting ledgermq-(\w+)\S* on 192.168.0.(\d+)", said)


def test_changed_wrong_and_foreign_settings(site):
    site.start()
    pids = site.pids()
    assert site.apply().count("matches the folder") == 3
    site.at(MACHINES[1], f"echo '# Mine\nmaxMessageSize=5000000' >>{CONF}")
    site.type("cp -a prod older")
    set_keys(site, "fileReservedTime=168")
    assert "fileReservedTime: (no line) -> 168" in site.apply("--dry-run")
    assert (site.pids(), values(site, "fileReservedTime")) == (pids, [""] * 3)

    site.type("mqadmin transferLeader -b RaftNode00 -i n0")
    with site.under_load():
        said = site.apply("--json")
    assert restarted(said) == [("broker", "12"), ("broker", "13"), ("broker", "11")]
    report = json.loads(said.splitlines()[-1])
    [group] = report["broker_groups"]
    assert (report["verdict"], group["lost"]) == ("passed", 0)
    assert group["acknowledged"] > 100
    assert group["delivery_pause_ms"] < 10_000
    assert values(site, "maxMessageSize") == ["", "5000000", ""]
    assert site.type("mqadmin getBrokerConfig -c RaftCluster | grep fileReservedTime").count("168")
    assert "is older than the last change" in site.fails("ledgermq apply older --package /wheels")

    # The check finds the first, the start finds the second, and only a leader shows the third.
    pids = site.pids()
    set_keys(site, "fileReservedTime=7days")
    assert re.search(r"(?s)would fail.*7days.*Nothing was changed", site.apply(fails=True))
    assert site.pids() == pids
    guard = f"[Service]\nExecStartPre=/bin/sh -c '! grep ReservedTime=9 {CONF}'"
    for each in MACHINES:
        folder = "/etc/systemd/system/ledgermq-broker@broker.service.d"
        site.at(each, f'mkdir {folder}; echo "{guard}" >{folder}/own.conf; systemctl daemon-reload')
    for lines in ["fileReservedTime=9"], ["fileReservedTime=168", "maxMessageSize=4"]:
        set_keys(site, *lines)
        with site.under_load():
            said = site.apply("--timeout 10s", fails=True)
        assert len(set(restarted(said))) == 1
        assert re.search(r"(?s)What is left.*Verdict: failed: .*runs again with its old", said)
        assert values(site, "fileReservedTime") == ["168"] * 3
        assert values(site, "maxMessageSize") == ["", "5000000", ""]

    set_keys(site)
    update = f"mqadmin updateBrokerConfig -b {MACHINES[2]}:10911 -k fileReservedTime -v"
    site.type(f"{update} 720")
    assert "has fileReservedTime=720, but `apply` has set 168" in site.apply(fails=True)
    site.type(f"{update} 168")
    site.apply()
    assert values(site, "fileReservedTime") == [""] * 3
    assert "ledgermq-" not in site.type("mqadmin topicList")

    site.type("sed -i.good 's/^secretKey: ./secretKey: x/' prod/operator.profile")
    set_keys(site, "fileReservedTime=1")
    assert "The cluster refuses prod/operator.profile" in site.apply(fails=True)


def start_in_background(site: Site, until: str) -> None:
    log = site.operator.root / "srv/apply.log"
    log.write_text("")
    site.type("ledgermq apply prod --yes --package /wheels >/srv/apply.log 2>&1 & run=$!")
    wait_until(lambda: re.search(until, log.read_text()), 200, f"{until} in {log}")


def test_interruptions_and_a_second_operator(site):
    site.start()
    for kind, line in ("namesrv", "maxTopics=50000"), ("proxy", "maxClients=5000"):
        set_keys(site, line, kind=kind)
    set_keys(site, "fileReservedTime=168")
    with site.under_load():
        start_in_background(site, "Restarting")
        site.type("kill -STOP $run")
        assert "Another `ledgermq apply` works there" in site.apply(fails=True)
        # The stopped one is as silent as a lost connection.
        time.sleep(45)
        site.type("stopped=$run")
        start_in_background(site, r"(?s)(Restarting ledgermq-broker.*){2}")
        site.type("kill -KILL $run $stopped")
        said = site.apply()
    assert [kind for kind, _ in restarted(said)].count("namesrv") == 0
    assert 1 <= [kind for kind, _ in restarted(said)].count("broker") <= 2
    assert values(site, "fileReservedTime") == ["168"] * 3
    assert site.apply().count("matches the folder") == 3
    assert "ledgermq-" not in site.type("mqadmin topicList")

    # With a machine down, the majority needs the other two brokers.
    site.host(MACHINES[2]).power_off()
    brokers = site.pids(MACHINES[:2])[1::3]
    set_keys(site, "fileReservedTime=169")
    said = site.apply("--timeout 5s", fails=True)
    assert re.search(r"Verdict: failed: .*a majority may need it: n2 is down.*cannot reach", said)
    assert site.pids(MACHINES[:2])[1::3] == brokers
    site.at(MACHINES[1], "systemctl stop ledgermq-broker@broker")
    assert "Messages do not flow even now" in site.apply("--timeout 20s", fails=True)
    assert site.at(MACHINES[1], f"grep ReservedTime {CONF}") == "fileReservedTime=169\n"
    site.type("mqadmin sendMessage -t TopicTest -p 1")


def test_a_renewal_after_the_expiry_with_a_password_for_sudo(site):
    site.start()
    site.type("mqadmin updateTopic -c RaftCluster -t T; mqadmin sendMessage -t T -p before")
    site.type(f"python - <<'END'{EXPIRED}END")
    for number, each in enumerate(MACHINES):
        site.type(f"ssh {each} 'sudo tee /etc/ledgermq/server.pem' <n{number}.pem >/dev/null")
    served_certificates(site, MACHINES)  # A server loads its file at the next connection.
    for each in MACHINES:
        site.at(each, "sed -i s/NOPASSWD:// /etc/sudoers.d/admin; echo admin:a-b-c | chpasswd")
    time.sleep(30)
    assert "expired" in site.fails("mqadmin topicList")
    site.at(MACHINES[0], "systemctl restart ledgermq-broker@broker || true")
    site.type("ledgermq init prod")
    command = "ledgermq apply prod --package /wheels"
    assert "needs a password" in site.fails(command)
    said = site.type(command, "wrong\na-b-c\ny\ny\n")
    assert said.count("Password for sudo") == 2
    assert "a-b-c" not in said
    assert re.search(r"(?s)Go on without the load.*lost +0\n.*Verdict: passed", said), said
    assert "before" in site.type("mqadmin consumeMessage -t T")


def test_faults_during_a_change_behind_a_bastion(site):
    site.host(NEW)
    config = site.operator.root / "etc/ssh/ssh_config"
    config.write_text(f"Host {' '.join(MACHINES)}\nProxyJump {NEW}\n{config.read_text()}")
    site.at(MACHINES[0], "sed -i '1i printf Welcome' ~admin/.bashrc; chsh -s /bin/bash admin")

    # Python may be installed below /opt.
    site.at(MACHINES[1], "mount --mkdir --rbind --make-rprivate /opt /srv/opt")
    site.at(MACHINES[1], "mount -t tmpfs -o size=30m none /opt; ln -s /srv/opt/* /opt")
    site.type(f"ledgermq init prod {' '.join(MACHINES)}")
    assert re.search(rf"(?s){MACHINES[1]}: .*No space left", site.apply(fails=True))
    assert not any("ledgermq-" in site.at(each, "ls /opt") for each in MACHINES)
    site.at(MACHINES[1], "umount /opt; mkdir /etc/ledgermq")
    site.at(MACHINES[1], "mount -t tmpfs -o size=1m none /etc/ledgermq")
    site.start()

    set_keys(site, "fileReservedTime=168")
    pids = site.pids()
    site.at(MACHINES[1], "! cat /dev/zero >/etc/ledgermq/filler 2>/dev/null")
    assert "No space left" in site.apply(fails=True)
    assert site.pids() == pids
    site.at(MACHINES[1], "rm /etc/ledgermq/filler")

    # A full disk must not keep a server's new settings from it.
    home = "/var/lib/ledgermq/proxy"
    site.at(MACHINES[0], f"mount -t tmpfs -o size=4k none {home}; head -c 4096 /dev/zero >{home}/a")
    set_keys(site, "maxClients=5000", kind="proxy")
    site.type("mqadmin transferLeader -b RaftNode00 -i n2")
    with site.under_load():
        start_in_background(site, "Restarting")
        site.type("kill -TERM $run; wait $run || test $? = 130")
        assert "Run the same command again" in site.type("cat /srv/apply.log")
        start_in_background(site, "Restarting")
        leader = re.search(r"(192\S+):10911.* LEADER", site.type("mqadmin groupStatus || true"))[1]
        site.at(leader, "systemctl kill -s KILL ledgermq-broker@broker || true")
        said = site.type("wait $run || true; cat /srv/apply.log")
        print(said)
        assert re.search(r"lost +0\n", said)
        site.apply()
    assert values(site, "fileReservedTime") == ["168"] * 3
    assert "ledgermq-" not in site.type("mqadmin topicList")

    site.type(f"ledgermq init other {' '.join(MACHINES)}; cp prod/last-change other")
    assert "another CA" in site.fails("ledgermq apply other --yes --package /wheels")

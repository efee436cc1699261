"""`ledgermq apply` replaces machines, and grows a cluster."""

import re

from tests.drill.production.site import MACHINES, MARKS, NEW

pytestmark = MARKS

TYPO, FOURTH, FIFTH, SIXTH = (f"192.168.0.{n}" for n in (41, 15, 16, 17))


def test_a_dead_machine_a_typo_and_growth(site):
    def init(*hosts: str) -> None:
        site.type(f"ledgermq init prod {' '.join(hosts)}")

    site.start()
    site.type("mqadmin updateTopic -c RaftCluster -t T; mqadmin sendMessage -t T -p first")
    for each in MACHINES:
        site.at(each, "echo maxMessageSize=5000000 >>/etc/ledgermq/broker.conf")
    site.apply()
    site.type("mqadmin transferLeader -b RaftNode00 -i n0; cp -a prod copy")
    site.host(MACHINES[0]).power_off()

    pids = site.pids(MACHINES[1:])
    init(TYPO, *MACHINES[1:])
    assert f"cannot reach the new machine {TYPO}" in site.apply(fails=True)
    assert site.pids(MACHINES[1:]) == pids
    site.host(NEW)
    init(NEW, *MACHINES[1:])
    # The folder's passwords are stale, so the new machine must get those of the others.
    site.type("""sed -i 's/"inner_password": "./"inner_password": "x/' prod/cluster.json""")
    said = site.apply()
    assert f"n4 at {NEW} replaces n0 at {MACHINES[0]}" in said
    assert "If it returns, run there" in said
    assert site.members() == ["n1", "n2", "n4"]
    site.at(NEW, "grep maxMessageSize=5000000 /etc/ledgermq/broker.conf")
    site.type("mqadmin doctor")

    # Another copy of the folder knows nothing of this member, even if its owner insists.
    said = site.fails("ledgermq apply copy --package /wheels")
    site.type(re.search(r"echo \d+ .*", said)[0])
    assert "has the member n4" in site.fails("ledgermq apply copy --package /wheels")

    hosts = [*MACHINES[1:], NEW, FOURTH, FIFTH]
    for each in hosts:
        site.host(each)
    init(*hosts)
    with site.under_load():
        site.apply()
    assert site.members() == ["n1", "n2", "n4", "n5", "n6"]
    site.type("mqadmin doctor")
    assert "ledgermq-drill" not in site.type(f"mqadmin topicList -n {FIFTH}:9876")

    # A replacement among five passes through six voters, so it needs the longer lists.
    site.host(SIXTH)
    init(*hosts[1:], SIXTH)
    site.apply()
    assert site.members() == ["n2", "n4", "n5", "n6", "n7"]
    assert "Verdict: passed" in site.type("ledgermq drill --yes")
    assert "first" in site.type("mqadmin consumeMessage -t T")
    init(*hosts[1:4])
    assert "does not shrink" in site.apply(fails=True)

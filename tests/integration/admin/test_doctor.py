"""`mqadmin doctor`: each finding, provoked by what servers answer."""

import shlex
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from ledgermq.admin.commands.doctor import command, dead_letters
from ledgermq.admin.commands.doctor.command import CHECKS, Facts
from ledgermq.admin.commands.doctor.consumers import notes
from ledgermq.base.errors import ConnectError, PeerError, RequestTimeoutError
from ledgermq.client.admin.findings import health_of
from ledgermq.client.admin.session import Session
from ledgermq.client.admin.status import BrokerStatus
from ledgermq.remoting.bodies.health import Cause, GroupReport, Kind, State
from ledgermq.remoting.bodies.route import (
    COMMIT_INDEX,
    DURABLE_INDEX,
    BrokerData,
    ClusterInfo,
    QueueData,
    TopicRouteData,
)
from ledgermq.remoting.bodies.route import LEADER as LEADER_KEY
from tests.support import free_ports, until
from tests.support.brokers import Brokers

from .conftest import CLUSTER, GROUP, SECOND, mqadmin

GONE = ConnectError("10.0.0.1:10911", "connection refused")
LOCKED = PeerError(16, "AclException: No accessKey is configured")
UP = {"runtime": "[ 0 days, 0 hours, 1 minutes, 0 seconds ]", "bootTimestamp": "0"}
LEADER, FOLLOWER = "10.0.0.1:10911", "10.0.0.2:10911"
LATE = RequestTimeoutError(FOLLOWER, 28, 2000)


def facts_of(*args, **fields):
    """Facts, with each table of a broker parsed as its status."""
    for name in fields.keys() & {"statuses", "at_group_address"}:
        fields[name] = {
            a: BrokerStatus(s) if isinstance(s, dict) else s for a, s in fields[name].items()
        }
    return Facts(*args, **fields)


def info(*addresses, first_id=0):
    addrs = dict(enumerate(addresses, first_id))
    return ClusterInfo(broker_addr_table={"g": BrokerData(broker_name="g", broker_addrs=addrs)})


def route(perm):
    return TopicRouteData(queue_datas=[QueueData(broker_name="g", read_queue_nums=2, perm=perm)])


def consumers(kind, state=State.KEEPING_UP):
    report = GroupReport(state=state, causes=[Cause(kind=kind, topic="T", detail="evidence")])
    return {"consumers": {"cg": health_of("cg", report, {})}}


WHOLE = {"infos": {"n1": info(LEADER, FOLLOWER)}, "statuses": {LEADER: UP, FOLLOWER: UP}}
ADDRESS = "10.0.0.100:10911"
N0, N1 = (
    UP | {"dLegerSelfId": node, "groupAddress": ADDRESS, "groupAddressHolder": "command"}
    for node in ("n0", "n1")
)


def held_by(holder, leader=N0, follower=N1):
    return {"statuses": {LEADER: leader, FOLLOWER: follower}, "at_group_address": {ADDRESS: holder}}


@pytest.mark.parametrize(
    "facts", [held_by(N0), held_by(N1, N0 | {"groupAddressHolder": "load balancer"})]
)
def test_a_group_address_at_the_leader_or_behind_a_balancer_is_no_finding(facts):
    assert not [f for check in CHECKS for f in check(facts_of(**WHOLE | facts, now_ms=60_000))]


@pytest.mark.parametrize(
    ("facts", "problem"),
    [
        (
            {"statuses": {LEADER: GONE, FOLLOWER: UP | {"dLegerLeader": LEADER}}},
            f"{LEADER} leads g, but this machine cannot reach it",
        ),
        (held_by(GONE), f"the group address {ADDRESS} of g cannot be reached"),
        (held_by(N1), f"the group address {ADDRESS} of g is held by the wrong node"),
        (
            held_by(N0 | {"bootTimestamp": "1"}),
            f"the group address {ADDRESS} of g is held by the wrong node",
        ),
        (held_by(N0, follower=UP), "the nodes of g disagree about their group address"),
        (
            held_by(N0, follower=N1 | {"groupAddressProblem": "exit code 1"}),
            f"the node n1 of g cannot take or release the group address {ADDRESS}",
        ),
        (
            held_by(N0, N0 | {"groupAddressUnusedBy": "n1"}),
            f"a name server does not give clients the group address {ADDRESS} of g",
        ),
        ({"silent": {"n2": GONE}}, "the name server n2 does not answer"),
        (
            {"infos": {"n1": info(LEADER, FOLLOWER), "n2": info(LEADER)}},
            "the name server n2 does not know all brokers",
        ),
        (
            {"statuses": {LEADER: GONE, FOLLOWER: UP}},
            f"the broker address {LEADER} cannot be reached",
        ),
        ({"statuses": {LEADER: LOCKED, FOLLOWER: UP}}, f"the broker {LEADER} refuses this program"),
        (
            {"statuses": {LEADER: UP, FOLLOWER: PeerError(14, "this node cannot check users")}},
            f"the broker {FOLLOWER} runs, but does not tell its state",
        ),
        ({"silent": {"n2": LOCKED}}, "the name server n2 refuses this program"),
        ({"vip": {LEADER: GONE}}, f"the VIP port of the broker {LEADER} cannot be reached"),
        (
            {"infos": {"n1": info(FOLLOWER, first_id=1)}},
            "the master g is away, its slaves are there",
        ),
        (
            {
                "infos": {"n1": info(FOLLOWER, first_id=1)},
                "statuses": {FOLLOWER: {**UP, "dLegerRole": "FOLLOWER"}},
            },
            "the group g has no leader",
        ),
        (
            {
                "infos": {"n1": info(FOLLOWER, first_id=1)},
                "statuses": {FOLLOWER: {**UP, "dLegerRole": "CANDIDATE", "waitingFor": "n2"}},
            },
            "the group g has no leader",
        ),
        ({"statuses": {LEADER: {**UP, "missingCopies": "n2 is away"}}}, "the group g lacks nodes"),
        (
            {"statuses": {LEADER: {**UP, "dLegerUnreachable": "n1 at h:1, n2 at h:2"}}},
            "the group g lacks nodes",
        ),
        (
            {"statuses": {LEADER: {**UP, "dLegerSlow": "n1 at h:1: its fsyncs take 500 ms"}}},
            "the node n1 of g does not keep up",
        ),
        (
            {"statuses": {LEADER: {**UP, "dLegerSlow": "n1 at h:1: it stalls"}, FOLLOWER: LATE}},
            "the node n1 of g does not keep up",
        ),
        (
            {"statuses": {LEADER: UP, FOLLOWER: LATE}},
            f"the broker address {FOLLOWER} cannot be reached",
        ),
        (
            {
                "statuses": {
                    LEADER: {**UP, "dLegerSelfId": "n0", "dLegerMatchIndexes": "n1:7 n2:7"},
                    FOLLOWER: {**UP, "dLegerSelfId": "n1"},
                }
            },
            "the node n2 of g is not registered",
        ),
        (
            {"statuses": {LEADER: {**UP, "dLegerMoved": "n1 at h:1"}, FOLLOWER: UP}},
            "the group g may have no leader after the next restart",
        ),
        ({"infos": {"n1": ClusterInfo()}}, "no broker is registered"),
        (
            {"statuses": {LEADER: {**UP, "commitLogMaxOffset": str(1 << 30)}, FOLLOWER: UP}},
            f"the follower {FOLLOWER} of g is behind",
        ),
        (
            {"statuses": {LEADER: {**UP, "commitLogDiskRatio": "0.8"}}},
            f"the disk of the broker {LEADER} is nearly full",
        ),
        (
            {"statuses": {LEADER: {**UP, "bootTimestamp": "9000"}}},
            f"the clock of the broker {LEADER} differs from this machine's",
        ),
        ({"routes": {"T": None}}, "the topic T does not exist"),
        ({"routes": {"T": route(4)}}, "producers may not use the topic T on g"),
        ({"routes": {"T": route(2)}}, "consumers may not use the topic T on g"),
        (
            consumers(Kind.DIFFERENT_SUBSCRIPTIONS),
            "the consumers of the group cg subscribe differently",
        ),
        (
            consumers(Kind.UNREAD_QUEUE),
            "the group cg does not read all queues of T",
        ),
        (
            consumers(Kind.IDLE_MEMBERS, State.FALLING_BEHIND),
            "the group cg has more members than queues",
        ),
    ],
)
def test_finding(facts, problem):
    known = facts_of(now_ms=60_000, **{**WHOLE, **facts})

    found = [finding for check in CHECKS for finding in check(known)]

    assert [finding.problem for finding in found] == [problem]
    assert all(found[0][:4]), "only the stack may be empty"


def findings(**facts):
    return [f for check in CHECKS for f in check(facts_of(now_ms=60_000, **facts))]


def test_a_group_has_a_leader_if_any_name_server_lists_one():
    partial = info(FOLLOWER, first_id=2)
    infos = {"n1": partial, "n2": info(LEADER, FOLLOWER), "n3": partial}

    found = findings(**WHOLE | {"infos": infos})

    assert [f.problem for f in found] == [
        f"the name server {name} does not know all brokers" for name in ("n1", "n3")
    ]


@pytest.mark.parametrize(
    ("status", "problem", "advises_bootstrap"),
    [
        (
            N1 | {"dLegerRole": "FOLLOWER", LEADER_KEY: LEADER},
            "no name server lists the leader of g",
            False,
        ),
        (LOCKED, "it is not known whether the group g has a leader", False),
        (GONE, "it is not known whether the group g has a leader", False),
        (N1 | {"dLegerRole": "CANDIDATE"}, "the group g has no leader", True),
    ],
)
def test_only_its_nodes_can_say_that_a_group_has_no_leader(status, problem, advises_bootstrap):
    found = findings(infos={"n1": info(FOLLOWER, first_id=2)}, statuses={FOLLOWER: status})

    assert [f.problem for f in found if "leader" in f.problem] == [problem]
    assert any("--bootstrap" in f.repair for f in found) == advises_bootstrap


def test_a_listed_leader_that_is_silent_and_has_no_follower_does_not_count():
    statuses = {LEADER: GONE, FOLLOWER: N1 | {"dLegerRole": "CANDIDATE"}}

    found = findings(**WHOLE | {"statuses": statuses})

    assert "the group g has no leader" in [f.problem for f in found]


async def test_followers_get_time_to_notice_that_their_leader_is_silent(monkeypatch):
    follower = N1 | {"dLegerRole": "FOLLOWER", LEADER_KEY: LEADER}
    looks = [facts_of(**WHOLE | {"statuses": {LEADER: GONE, FOLLOWER: follower}}), facts_of()]
    monkeypatch.setattr(command, "_examine", AsyncMock(side_effect=looks))
    monkeypatch.setattr(command, "_REGISTRATION_S", 0)

    assert await command._examine_settled(None, None, "") is looks[1]


async def test_a_cluster_takes_no_messages_once_every_group_is_drained(groups, name_server):
    async def run(line):
        return await mqadmin(*line.split(), "-n", name_server)

    await run(f"updateTopic -c {CLUSTER} -t T")
    await run(f"wipeWritePerm -b {GROUP}")
    assert (await run("doctor -t T")).lines[0] == "No problem found."

    await run(f"wipeWritePerm -b {SECOND}")
    result = await run("doctor")

    assert (result.code, result.lines[0]) == (1, f"1. the cluster {CLUSTER} takes no messages")


async def test_one_closed_name_server_is_found_and_the_repair_reaches_it(tmp_path):
    async with Brokers(tmp_path, nodes=1, name_servers=2) as group:
        name = (await group.leader()).config.broker_name
        first, second = (f"127.0.0.1:{server.port}" for server in group.name_servers)
        await until(lambda: all(one.server.table.route("TBW102") for one in group.name_servers))
        doctor = "doctor", "--json", "-n", f"{first};{second}"
        await mqadmin("wipeWritePerm", "-b", name, "-n", second)

        [finding] = (await mqadmin(*doctor)).json
        assert finding["problem"].endswith(f"takes no messages from the clients of {second}")

        await mqadmin(*shlex.split(finding["repair"].partition(", or")[0])[1:])
        assert (await mqadmin(*doctor)).json == []


async def test_a_dead_node_is_named_at_once(tmp_path):
    async with Brokers(tmp_path, nodes=3, name_servers=1) as group:
        leader = await group.leader()
        where = f"127.0.0.1:{group.name_servers[0].port}"
        dead = next(name for name, app in group.apps.items() if app is not leader)
        await group.crash(dead)
        await until(lambda: leader.log.members.unreachable)
        findings = (await mqadmin("doctor", "-n", where, "--json")).json

    evidence = {finding["problem"]: finding["evidence"] for finding in findings}
    assert f"reaches {dead} at " in evidence[f"the group {leader.config.broker_name} lacks nodes"]


LOST_N1 = UP | {"dLegerUnreachable": "n1 at 10.0.0.2:20911"}
NO_NAME_SERVER = {"silent": {"10.0.0.2:9876": GONE}}


@pytest.mark.parametrize(
    "facts",
    [
        NO_NAME_SERVER | {"statuses": {LEADER: LOST_N1, FOLLOWER: GONE}},
        NO_NAME_SERVER | {"statuses": {LEADER: UP, FOLLOWER: GONE}},
        {"statuses": {LEADER: LOST_N1, FOLLOWER: GONE}},
        NO_NAME_SERVER
        | {"infos": {"n1": info(LEADER)}, "statuses": {LEADER: LOST_N1 | {"missingCopies": "n1"}}},
    ],
    ids=["all three signs", "unnoticed by the leader", "no name server there", "unregistered"],
)
def test_a_dead_machine_is_one_finding(facts):
    known = facts_of(now_ms=60_000, **WHOLE | facts)

    [finding] = [finding for check in CHECKS for finding in check(known)]

    assert finding.problem == "no server on the machine 10.0.0.2 responds"
    assert "brokerIP1" not in finding.repair


def test_silent_brokers_alone_may_have_a_wrong_address():
    statuses = dict.fromkeys(["172.17.0.2:10911", "172.17.0.2:10921"], GONE)
    known = facts_of({"n1": info(*statuses)}, statuses=statuses)

    assert ["brokerIP1" in f.repair for check in CHECKS for f in check(known)] == [True, True]


def test_a_machine_with_a_responding_server_is_not_dead():
    infos = dict.fromkeys(["n1", "10.0.0.2:9876"], info(LEADER, FOLLOWER))
    known = facts_of(infos, statuses={LEADER: LOST_N1, FOLLOWER: GONE}, now_ms=60_000)

    assert [finding.problem for check in CHECKS for finding in check(known)] == [
        f"the broker address {FOLLOWER} cannot be reached",
        "the group g lacks nodes",
    ]


def test_a_node_that_answers_is_not_dead():
    """Its connection to the leader may be lost for a moment."""
    statuses = {
        LEADER: {**UP, "dLegerUnreachable": "n1 at h:1"},
        FOLLOWER: {**UP, "dLegerSelfId": "n1"},
    }
    known = facts_of(now_ms=60_000, **{**WHOLE, "statuses": statuses})

    assert [finding for check in CHECKS for finding in check(known)] == []


async def test_a_whole_cluster_has_no_finding_until_a_name_server_dies(tmp_path):
    [dead] = free_ports(1)
    async with Brokers(tmp_path, name_servers=1) as group:
        await group.leader()
        await group.create_topic("T", 1)
        await until(lambda: group.name_servers[0].server.table.route("T"))
        where = f"127.0.0.1:{group.name_servers[0].port}"

        whole = await mqadmin("doctor", "-n", where, "-t", "T")
        broken = await mqadmin("doctor", "-n", f"{where};127.0.0.1:{dead}", "--json")

    lines = whole.out.splitlines()
    verdict, note = (x for x in lines if "no C extensions" not in x and "run Python" not in x)
    assert (whole.code, verdict, "was founded" in note) == (0, "No problem found.", True)
    assert broken.code == 1
    [finding] = broken.json
    assert finding["problem"] == f"the name server 127.0.0.1:{dead} does not answer"
    assert finding["repair"]


def test_a_node_at_another_address_need_not_be_started():
    said = "lost n1 at h:1. n1 at h:1 runs: mqadmin replacePeer -b g -i n1 -p n1-HOST:PORT"
    known = facts_of(
        now_ms=60_000, **{**WHOLE, "statuses": {LEADER: {**UP, "missingCopies": said}}}
    )

    [finding] = [finding for check in CHECKS for finding in check(known)]

    assert "mqadmin replacePeer -b g -i n1 -p n1-HOST:PORT -n n1" in finding.repair
    assert "Start" not in finding.repair


def test_advice_for_a_closed_topic_names_its_own_cluster():
    closed = route(4)
    closed.broker_datas.append(BrokerData(cluster="Second", broker_name="g"))
    clusters = info(LEADER, FOLLOWER)
    clusters.cluster_addr_table.update(First=[], Second=["g"])
    known = facts_of(now_ms=60_000, **WHOLE | {"infos": {"n1": clusters}, "routes": {"T": closed}})
    [finding] = [finding for check in CHECKS for finding in check(known)]
    assert "updateTopicPerm -c Second -t T" in finding.repair


def test_a_missing_node_may_run_with_a_refused_store():
    known = facts_of({"n1": info(LEADER)}, statuses={LEADER: LOST_N1})

    [finding] = (f for check in CHECKS for f in check(known) if "lacks nodes" in f.problem)
    assert "refuses their stores" in finding.cause
    assert "If they run, their broker.log" in finding.repair


def test_members_that_stand_by_are_a_note_while_their_group_keeps_up():
    known = facts_of(now_ms=60_000, **WHOLE, **consumers(Kind.IDLE_MEMBERS))

    assert not [finding for check in CHECKS for finding in check(known)]
    assert "The group cg has more members than queues" in next(notes(known.consumers))


async def test_only_a_slow_node_that_is_not_ready_forbids_restarts(monkeypatch):
    monkeypatch.setattr(command, "CATCH_UP_S", 0.01)
    monkeypatch.setattr(command, "SYNC_S", 0.02)
    slow = {"dLegerSlow": "n1 at h:1: its fsyncs take 500 ms", "dLegerSelfId": "n0"}
    behind = UP | {"dLegerSelfId": "n1", LEADER_KEY: LEADER, COMMIT_INDEX: "5", DURABLE_INDEX: "5"}
    statuses = {LEADER: UP | slow | {COMMIT_INDEX: "7"}, FOLLOWER: behind}
    for reached in [], [COMMIT_INDEX], [COMMIT_INDEX, DURABLE_INDEX]:
        later = {FOLLOWER: BrokerStatus(behind | dict.fromkeys(reached, "7"))}
        monkeypatch.setattr(command, "runtime_infos", AsyncMock(return_value=later))
        facts = facts_of(**WHOLE | {"statuses": statuses})
        await command._add_slow_but_ready(AsyncMock(), facts, *facts.groups())
        [found] = command.slow_nodes(facts)
        assert ("Restart no other node" in found.repair) == (DURABLE_INDEX not in reached)


async def test_notes_recent_dead_letters_without_a_finding(name_server, monkeypatch):
    now_ms = 10**10
    newest_ms = {"%DLQ%mail": now_ms - 180_000, "%DLQ%old": now_ms - 10**7, "%DLQ%muted": now_ms}

    async def topic_offsets(_session, topic):
        if topic not in newest_ms:
            raise LOCKED
        last_ms = newest_ms[topic]
        return {0: SimpleNamespace(min_offset=1, max_offset=4, last_update_timestamp=last_ms)}

    states = dict.fromkeys(("mail", "old", "locked", "clean"), State.KEEPING_UP)
    states["muted"] = State.MUTED
    consumers = {g: health_of(g, GroupReport(state=state), {}) for g, state in states.items()}
    facts = Facts(consumers=consumers, now_ms=now_ms)
    monkeypatch.setattr(command, "_examine_settled", AsyncMock(return_value=facts))
    monkeypatch.setattr(command, "CHECKS", ())
    monkeypatch.setattr(Session, "topics", AsyncMock(return_value=[*newest_ms, "%DLQ%locked"]))
    monkeypatch.setattr(dead_letters, "topic_offsets", topic_offsets)

    result = await mqadmin("doctor", "-n", name_server)

    assert result.code == 0
    [note] = [line for line in result.out.splitlines() if "dead letters" in line]
    assert note.startswith("The group mail has dead letters: 3 in all")
    assert "mqadmin replayDeadLetters -g mail" in note


@pytest.mark.parametrize(
    ("first_id", "role", "problem"),
    [
        (0, "LEADER", "a partition cuts n1 off from the leader of g"),
        (1, "CANDIDATE", "a partition leaves the group g without a leader"),
    ],
)
def test_running_nodes_that_do_not_hear_each_other_are_a_partition(first_id, role, problem):
    def status(node, role, peer):
        keys = {"SelfId": node, "Role": role, "ReachedAt": f"{peer}-h:1", "HeardMs": f"{peer}:6000"}
        keys |= {"DroppedEntries": "0", "Slow": f"{peer} at h:1: it has not responded for 6 s"}
        return UP | {f"dLeger{key}": value for key, value in keys.items()}

    known = facts_of(
        {"n1": info(LEADER, FOLLOWER, first_id=first_id)},
        statuses={LEADER: status("n0", role, "n1"), FOLLOWER: status("n1", "CANDIDATE", "n0")},
        now_ms=60_000,
    )

    [finding] = (finding for check in CHECKS for finding in check(known))
    assert finding.problem == problem
    assert "n1 does not hear n0" in finding.evidence


def found_in(facts):
    return [finding for check in CHECKS for finding in check(facts)]


def test_a_new_group_with_users_names_the_node_that_it_waits_for():
    waits = PeerError(
        14, "this node has no users yet: its new broker group waits for n2 at c:20911"
    )
    statuses = {LEADER: waits, FOLLOWER: PeerError(14, "this node cannot check users")}
    [found] = found_in(facts_of({"n": info(LEADER, FOLLOWER, first_id=1)}, statuses=statuses))
    assert (found.evidence, "firewall" in found.cause) == ("waits for n2 at c:20911", True)


def test_a_python_that_pauses_brokers_is_named():
    own = UP | {"brokerVersionDesc": "ledgermq-0.10.0"}
    statuses = {"a:1": own, "b:1": own | {"pausingPython": "3.14.4"}}
    facts = facts_of({"n": info(*statuses)}, statuses=statuses, now_ms=60_000)
    assert "at b:1 run Python 3.14.4. " in next(command.installations.notes(facts.statuses))


def test_another_release_open_metrics_and_pure_python_are_named():
    old = UP | {"brokerVersionDesc": "ledgermq-0.1.0", "isPurePython": "true"}
    new = UP | {"brokerVersionDesc": "ledgermq-0.10.0"}
    statuses = {"a:1": new, "b:1": old, "c:1": new | {"openMetrics": "true"}}
    facts = facts_of({"n": info(*statuses)}, statuses=statuses, now_ms=60_000)
    assert [found.problem for found in found_in(facts)] == [
        "anyone can read the metrics of c:1",
        "another release than the rest runs at b:1",
    ]
    assert "at b:1 have no C extensions" in next(command.installations.notes(facts.statuses))

"""What `ledgermq apply` decides without a machine; tests/drill/production has the machines."""

import io
import re
import subprocess
import tarfile
from importlib.metadata import distribution
from pathlib import Path
from types import SimpleNamespace
from zipfile import ZipFile

import pytest
from msgspec.structs import replace

import ledgermq
from ledgermq.base.config.keys import Apply
from ledgermq.base.config.paths import path_of
from ledgermq.base.config.properties import may_be_secret
from ledgermq.base.config.values import Secret
from ledgermq.base.release import OLDEST_PEER_VERSION
from ledgermq.client.admin.status import BrokerStatus
from ledgermq.deploy import confs
from ledgermq.deploy.apply import link, on_machine, package, patience, review, watch
from ledgermq.deploy.apply.differences import Differences
from ledgermq.deploy.apply.edits import edits_of
from ledgermq.deploy.apply.facts import Facts, Progress, Server
from ledgermq.deploy.apply.installer import build_of, extras_in
from ledgermq.deploy.apply.members import entries_of, steps_of
from ledgermq.deploy.apply.servers import Service
from ledgermq.deploy.apply.survey import Survey
from ledgermq.deploy.apply.wish import read_wish
from ledgermq.deploy.bundle import CONFS, unpack, values_in
from ledgermq.deploy.folder import write_change, write_file_sizes
from ledgermq.deploy.keys import declared, names_of
from ledgermq.deploy.record import Applied, Change, Record
from ledgermq.tooling.errors import CommandError
from tests.unit.deploy.test_setup import HOSTS, remove_token, run

__all__ = ["run"]

PROD = Path("prod")
PEERS = [f"n{n}-{host}:20911" for n, host in enumerate(HOSTS)]


@pytest.fixture
def fleet(run) -> dict:
    """Three machines as `join` leaves them."""
    run("init", "prod", *HOSTS)
    wish = read_wish(PROD)
    servers = dict.fromkeys(CONFS, Server(1, is_current=True))
    return {
        each: Facts(servers, wish.bundles[each.host], has_release=True)
        for each in wish.plan.machines
    }


def keys(text: str, name: str = "broker.conf") -> None:
    (PROD / "settings" / name).write_text(text)


def differences(fleet: dict, number: int = 0, members=PEERS) -> Differences:
    wish = read_wish(PROD)
    machine = wish.plan.all_machines[number]
    facts = {each: fleet.get(each, Facts()) for each in wish.plan.all_machines}
    edits = edits_of(wish, machine, facts, {"RaftNode00": members})
    return Differences(machine, facts[machine], "", edits, {})


def with_file(fleet: dict, more: str, applied: Applied | None = None, name="broker.conf") -> dict:
    def changed(facts: Facts) -> Facts:
        return replace(
            facts,
            servers=facts.servers | {name: Server(1, is_current=True)},
            files=facts.files | {name: facts.files["broker.conf"] + more.encode()},
            record=Record(files={name: applied or Applied()}),
        )

    return {machine: changed(facts) for machine, facts in fleet.items()}


@pytest.mark.parametrize(
    ("line", "told"),
    [
        ("carryUnreadEnable=false", "obsolete key carryUnreadEnable. Brokers carry"),
        ("fileReservedTme=1", "unknown key fileReservedTme. Did you mean fileReservedTime"),
        ("dLegerSelfId=n1", "identity"),
        ("brokerName=a", "identity"),
        ("listenPort=1", "is a port"),
        ("storePathRootDir=/data", "is a path"),
        ("peerSecretFile=/a", "is a path"),
        ("mappedFileSizeCommitLog=1048576", "size of a store's files"),
        ("objectStoreSecretKey=hidden", "is a secret"),
        ("innerAcceptedCredentials=hidden", "is a secret"),
        ("mapedFileSizeCommitLog=1048576", "size of a store's files"),
        ("initAuthenticationUser=hidden", "`init` sets it"),
        ("groupAddress=lb:1", "`init` sets it"),
    ],
)
def test_the_folder_refuses_a_key(run, line, told):
    run("init", "prod", *HOSTS)
    keys(f"# Ours\n{line}\n")
    said = run("apply", "prod", code=2)
    assert re.search(rf"settings/broker\.conf:2: .*{told}", said)
    assert "hidden" not in said


@pytest.mark.parametrize("name", ["brokers.conf", "broker.properties", "broker.conf.txt", "n1"])
def test_a_file_that_no_server_reads_is_refused(run, fleet, name):
    """Only hidden files, an editor's `*~` and `#*`, and a bucket's key file are exempt."""
    for left_by_an_editor in ".broker.conf.swp", "broker.conf~", "#broker.conf#":
        keys("", left_by_an_editor)
    read_wish(PROD)
    keys("fileReservedTime=168", name)
    assert f"No server reads prod/settings/{name}" in run("apply", "prod", code=2)


def test_a_broken_link_is_no_empty_file(run, fleet):
    (path := PROD / "settings/broker.conf").unlink()
    path.symlink_to("missing")
    run("init", "prod")
    assert f"Cannot read {path}" in run("apply", "prod", code=2)


def test_keys_that_only_resemble_refused_ones_are_set(fleet):
    names = "fileReservedTime", "deleteFileBatchMax", "maxMessageSize", "preferredLeaderId"
    text = "".join(f"{key} = 5\r\n" for key in names)
    (PROD / "settings/broker.conf").write_text(text, encoding="utf-8-sig")
    assert len(differences(fleet).edits[1].changes) == 4


def test_only_named_keys_change_and_only_their_servers_restart(fleet):
    fleet = with_file(fleet, "# Mine\r\ndeleteWhen=05\nfileReservedTime=1\n")
    assert differences(fleet).lines() == []
    keys("fileReservedTime=168\n")
    assert differences(fleet).lines() == [
        "broker.conf: fileReservedTime: 1 -> 168",
        "restart: ledgermq-broker@broker",
    ]
    assert b"# Mine\r\ndeleteWhen=05" in differences(fleet).edits[1].after


@pytest.mark.parametrize(
    ("machine", "folder", "undo", "outcome"),
    [
        ("168", "", {}, ("168", None)),
        ("720", "", {}, "refused"),
        ("720", "168", {}, "refused"),
        ("720", "720", {}, None),
        ("", "168", {}, "refused"),
        ("", "", {}, None),
        # The record was written, and the file was not.
        ("72", "168", {"fileReservedTime": "72"}, ("72", "168")),
    ],
)
def test_a_key_that_apply_has_set(fleet, machine, folder, undo, outcome):
    """`applied.json` records these keys; a foreign change stops `apply`, also with `--yes`."""
    applied = Applied({"fileReservedTime": "168"}, undo)
    fleet = with_file(fleet, machine and f"fileReservedTime={machine}\n", applied)
    keys(folder and f"fileReservedTime={folder}\n")
    if outcome == "refused":
        with pytest.raises(CommandError, match="but `apply` has set 168"):
            differences(fleet)
    else:
        assert differences(fleet).edits[1].changes.get("fileReservedTime") == outcome


def test_a_second_wrong_value_keeps_the_way_back_to_the_proven_one(fleet):
    first = Applied({"fileReservedTime": "9"}, {"fileReservedTime": "72"}, {"deleteWhen": "05"})
    keys("fileReservedTime=8\n")
    edit = differences(with_file(fleet, "fileReservedTime=9\n", first)).edits[1]
    assert edit.applied_after(first) == replace(first, values={"fileReservedTime": "8"})


def test_an_option_changes_only_when_it_is_given(run, fleet):
    fleet = with_file(fleet, "tls.server.mode=permissive\n")
    fleet = with_file(fleet, "brokerName=B\n", name="second.conf")
    run("init", "prod")
    assert differences(fleet).lines() == []
    run("init", "prod", "--tls-only", "--floating-ip", "10.0.0.9")
    found = differences(fleet)
    changed = {edit.name: list(edit.changes) for edit in found.edits if edit.changes}
    assert changed == {
        "broker.conf": ["groupAddress", "groupAddressCommand", "tls.server.mode"],
        "second.conf": ["tls.server.mode"],
    }
    assert "Clients without TLS will be cut off." in found.warnings()


def test_a_folder_without_a_token_applies_and_gets_one_from_init(run, fleet):
    def notes() -> str:
        survey = SimpleNamespace(machines=[differences(fleet)], is_empty=True)
        return " ".join(review.notes(read_wish(PROD), survey))

    remove_token(PROD)
    bundles = read_wish(PROD).bundles
    fleet = {each: replace(facts, files=bundles[each.host]) for each, facts in fleet.items()}
    assert not any(edit.changes for edit in differences(fleet).edits)
    assert "has no token" in notes()
    run("init", "prod")
    token = read_wish(PROD).plan.metrics_token
    assert [e.changes for e in differences(fleet).edits] == [{"metricsToken": (None, token)}] * 3
    assert "Prometheus will be cut off" in notes()


def test_a_machine_without_python_is_told_how_to_get_one(tmp_path):
    script = link._AS_ROOT.replace(link._PYTHONS, str(tmp_path / "python3"))
    done = subprocess.run(["sh", "-c", script], capture_output=True, text=True, check=False)
    assert done.stderr.endswith("UV_PYTHON_BIN_DIR=/usr/local/bin uv python install 3.14\n")


@pytest.mark.parametrize(
    ("kinds", "taken"),
    [
        ("pausing other better", "better"),
        ("pausing other", "pausing"),
        ("other better", "other"),
        ("unusable other pausing better", "other"),
    ],
)
def test_a_python_that_pauses_servers_gives_way_to_a_better_one(tmp_path, kinds, taken):
    checks = {"usable": link.PROBE, "pausing": link._PAUSES, "better": link._IS_BETTER}
    for kind in kinds.split():
        passed = " | ".join(f'"${name}"' for name in checks if name in {"usable", kind})
        text = f"case $3 in {passed}) ;; *json*) echo {kind} ;; *) exit 1 ;; esac"
        (tmp_path / kind).write_text(f"#!/bin/sh\n{'exit 1' if kind == 'unusable' else text}\n")
        (tmp_path / kind).chmod(0o755)
    script = link._AS_ROOT.replace(link._PYTHONS, kinds)
    env = checks | {"PATH": str(tmp_path)}
    assert subprocess.check_output(["/bin/sh", "-c", script], env=env, text=True) == f"{taken}\n"


def test_a_new_machine_gets_the_files_of_a_running_one(run, fleet):
    """The new machine also gets the passwords in those files."""
    more = f"deleteWhen=05\nmetricsPromExporterHost={HOSTS[0]}\nmetricsToken=real\n"
    fleet = with_file(fleet, more)
    run("init", "prod", *HOSTS[:2], "192.168.0.110")
    new = values_in(differences(fleet, 2).edits[1].after)
    assert (new["dLegerSelfId"], new["deleteWhen"], new["metricsToken"]) == ("n3", "05", "real")
    assert new["brokerIP1"] == new["metricsPromExporterHost"] == "192.168.0.110"
    assert new["dLegerPeers"] == ";".join([*PEERS, "n3-192.168.0.110:20911"])
    assert new["namesrvAddr"] == f"{HOSTS[0]}:9876;{HOSTS[1]}:9876;192.168.0.110:9876"
    # The others get the new list of members only when the log has it.
    assert list(differences(fleet).edits[1].changes) == ["namesrvAddr"]
    members = [*PEERS[:2], "n3-192.168.0.110:20911"]
    assert "dLegerPeers" in differences(fleet, members=members).edits[1].changes


def test_a_disabled_server_stays_off(fleet):
    keys("maxClients=5\n", "proxy.conf")
    on = {name: Server(1, is_current=True) for name in CONFS[:2]}
    assert differences({m: replace(f, servers=on) for m, f in fleet.items()}).lines() == []


def steps(members: list[str], learners: str = "") -> list[str]:
    voters = {peer[:2] for peer in members} - {learners}
    return [str(step) for step in steps_of(read_wish(PROD).plan.groups[0], members, voters)]


def test_the_steps_begin_at_the_clusters_members(run, fleet):
    """`apply` refuses members that the folder does not explain."""
    run("init", "prod", *HOSTS[:2], "typo")
    run("init", "prod", *HOSTS[:2], "new")
    replacement, typo, new = f"n4 at new replaces n2 at {HOSTS[2]}", "n3-typo:20911", "n4-new:20911"
    assert steps(PEERS) == steps([*PEERS, new], "n4") == [replacement]
    assert steps([*PEERS, typo], "n3") == ["remove n3 at typo", replacement]
    assert steps([*PEERS, new]) == [f"remove n2 at {HOSTS[2]}"]
    assert steps([*PEERS[:2], new], "n4") == ["add n4 at new"]
    assert steps([*PEERS[:2], new]) == []
    for members in [*PEERS[:2], "n4-other:20911"], [*PEERS, "x-y:1"], [PEERS[0], new]:
        with pytest.raises(CommandError, match="does not explain"):
            steps(members)


def test_growth_adds_one_member_at_a_time(run, fleet):
    run("init", "prod", *HOSTS, "d", "e")
    assert steps(PEERS) == ["add n3 at d", "add n4 at e"]


@pytest.mark.parametrize(
    ("folder", "machine", "is_older"),
    [
        (Change(5, "a"), Change(5, "a"), False),
        (Change(6, "b"), Change(5, "a"), False),
        (Change(5, "a"), Change(), False),
        (Change(5, "a"), Change(7, "a"), False),
        (Change(5, "a"), Change(6, "b"), True),
        (Change(6, "c"), Change(6, "b"), True),
    ],
)
def test_a_folder_that_lacks_the_last_change_is_refused(fleet, folder, machine, is_older):
    write_change(PROD, folder)
    wish = read_wish(PROD)
    review.refuse_older(PROD, wish, {"host": Change(9, wish.digest)})
    if is_older:
        with pytest.raises(CommandError, match="echo 6 b >prod/last-change"):
            review.refuse_older(PROD, wish, {"host": machine})
    else:
        review.refuse_older(PROD, wish, {"host": machine})


@pytest.mark.parametrize(
    ("cpu_s", "disk_bytes", "gain", "waited_s"),
    [
        (0.01, 9000, 0, 60),
        (0.01, 9000, -5, 60),
        (0.9, 0, 0, 3600),
        (0, 10**6, 0, 3600),
        (0, 0, 1, 3600),
    ],
)
def test_a_server_that_works_gets_more_time(monkeypatch, cpu_s, disk_bytes, gain, waited_s):
    now = 0
    monkeypatch.setattr(patience, "time", SimpleNamespace(monotonic=lambda: now, sleep=bool))
    wait = patience.Patience(60)
    while wait.lasts(Progress("", False, now * cpu_s, now * disk_bytes), 10**6 - now * gain):
        now += 1
    assert now == waited_s


@pytest.mark.parametrize(("trouble", "outcome"), [("", "runs again"), ("lags", "still fails")])
def test_old_settings_count_as_working_only_if_the_broker_catches_up(fleet, trouble, outcome):
    replies = {on_machine.put_back: ["a"], on_machine.restart: 2, on_machine.progress: Progress("")}
    link = SimpleNamespace(host="h", call=lambda function, *_: replies[function])
    service = Service(link, differences(fleet).edits[0], 1, 0.1)
    with pytest.raises(CommandError, match=outcome), service.on_trial(lambda: (trouble, None)):
        service.wait(lambda: ("lags", None))


@pytest.mark.thorough
def test_the_source_that_is_sent_has_this_code(tmp_path):
    sent = package.Package(None)
    with tarfile.open(fileobj=io.BytesIO(sent.archive)) as archive:
        names = archive.getnames()
        for member in archive:
            inside = member.name.removeprefix("files/").removeprefix("ledgermq/")
            if inside != "hatch_build.py":
                (tmp_path / inside).parent.mkdir(parents=True, exist_ok=True)
                (tmp_path / inside).write_bytes(archive.extractfile(member).read())
    assert build_of(tmp_path) == sent.build
    assert {"files/pyproject.toml", "files/deploy/ledgermq-proxy.service"} <= set(names)
    assert not any(name.endswith((".so", ".pyc")) for name in names)


@pytest.mark.thorough
def test_a_package_must_have_this_code(tmp_path):
    wheel = tmp_path / f"ledgermq-{ledgermq.__version__}-py3-none-any.whl"
    with pytest.raises(CommandError, match="no wheel of"):
        package.Package(tmp_path)
    with ZipFile(wheel, "w") as archive:
        for path in (top := Path(ledgermq.__file__).parent).rglob("*.p*", recurse_symlinks=True):
            if path.suffix != ".pyc":
                archive.write(path, path.relative_to(top.parent))
    assert package.Package(tmp_path).build == package.Package(wheel).build
    with pytest.raises(CommandError, match="no wheel of"):
        package.Package(wheel.copy(tmp_path / "click-8.5.1-py3-none-any.whl"))
    with ZipFile(wheel, "a") as archive:
        archive.writestr("ledgermq/patch.py", "")
    for given in tmp_path, wheel:
        with pytest.raises(CommandError, match="other code"):
            package.Package(given)
    wheel.write_bytes(wheel.read_bytes()[:100])
    with pytest.raises(CommandError, match="Cannot unpack"):
        package.Package(wheel)


def test_extras_and_upgrade_steps():
    metadata = distribution("ledgermq").read_text("METADATA")
    assert extras_in(metadata, {"aiohttp", "jinja2", "obstore"}) == ["s3"]
    steps = package.upgrade_steps(OLDEST_PEER_VERSION)
    assert steps.startswith(f"### Upgrade from {OLDEST_PEER_VERSION}\n")
    assert steps.splitlines()[1].startswith("1. ")


def test_only_the_numbered_steps_are_shown(tmp_path, monkeypatch):
    steps = "1. First,\n   with more.\n\n   - And this.\n2. Second."
    (tmp_path / "CHANGELOG.md").write_text(
        f"## 3.0 \n### Upgrade from 2.0\n\nWhy.\n\n{steps}\n\nCosts:\n- A,\n  b.\n### New\n1. No.\n"
        "## 2.0 \n### Upgrade from 1.0\n1. Done.\n"
    )
    monkeypatch.setattr(package, "_SOURCE", tmp_path)
    assert package.upgrade_steps("2.0") == f"### Upgrade from 2.0\n{steps}"


@pytest.mark.parametrize("kind", ["namesrv", "broker", "proxy"])
def test_a_new_key_for_a_path_a_port_or_a_secret_declares_that(kind):
    for name in names_of(kind, Apply.SET, Apply.RESTRICTS):
        assert not re.search(r"Path|File$|Dir$|Ports?$|Host$|Credentials|Token", name)
        assert not may_be_secret(name)
        assert declared(kind)[name].read not in (path_of, Secret)


def test_a_key_that_can_cut_off_clients_gets_a_warning(fleet):
    keys("maxMessageSize=9000\nmaxMsgsNumBatch=9\n")
    assert [*differences(fleet).warnings()] == ["The change of maxMessageSize can cut off clients."]


def test_the_members_have_their_listed_addresses_and_not_the_dialled_ones(run, fleet, monkeypatch):
    run("init", "prod", *HOSTS, "d", "e")
    table = {
        "dLegerSelfId": "n0",
        "dLegerPeers": ";".join(PEERS),
        "dLegerMatchIndexes": "n1:9 n2:9 n3:0 n9:0",
        "dLegerReachedAt": "n1-10.0.0.1:20911 n3-10.0.0.3:20911",
        "dLegerUnreachable": "n2 at [fd00::2]:20911",
    }
    moved = {"dLegerSelfId": "n1", "dLegerPeers": f"{PEERS[0]};n1-mq-1:20911"}
    members = {t["dLegerSelfId"]: SimpleNamespace(status=BrokerStatus(t)) for t in (table, moved)}
    poll = SimpleNamespace(leader=members["n0"], members=members)
    group = SimpleNamespace(poll=lambda: poll, troubles=lambda _: {})
    monkeypatch.setitem(watch._groups, "RaftNode00", group)
    found = entries_of(read_wish(PROD).plan.groups[0], watch.look("RaftNode00").members)
    assert found == [PEERS[0], "n1-mq-1:20911", "n2-[fd00::2]:20911", "n3-d:20911", "n9"]


SIZE_KEY = "mappedFileSizeCommitLog"


def future_size(fleet: dict, number: int = 0) -> str | None:
    return values_in(differences(fleet, number).edits[1].after).get(SIZE_KEY)


@pytest.mark.parametrize(
    ("gib", "size"), [((9, 2, 9), "268435456"), ((9, 4, 9), None), ((2, None, 2), None)]
)
def test_a_group_without_any_store_gets_files_for_its_smallest_disk(fleet, gib, size):
    """Below 4 GiB, a log file has an eighth of the disk, rounded down to a power of two.

    Brokers on one disk each count with their share. A log file always holds a message of
    `maxMessageSize`. Below 128 MiB, `mappedFileSizeConsumeQueue`, `maxHashSlotNum` and
    `maxIndexNum` shrink too.
    """
    stored = Facts(stores={"broker.conf": "/store"}, disk_bytes=2 << 30)
    empty = {m: Facts(disk_bytes=n << 30) if n else stored for m, n in zip(fleet, gib, strict=True)}
    assert [future_size(empty, number) for number in range(3)] == [size] * 3


@pytest.mark.parametrize("size", [None, "268435456"])
def test_a_machine_gets_the_size_of_its_group_whatever_its_disk(fleet, size):
    fleet = with_file(fleet, f"{SIZE_KEY}={size}\n" if size else "")
    fleet = {machine: replace(facts, disk_bytes=1 << 30) for machine, facts in fleet.items()}
    assert differences(fleet).lines() == []
    fleet[next(iter(fleet))] = Facts(disk_bytes=1 << 30)
    assert future_size(fleet) == size


def test_later_bundles_have_the_size_that_apply_has_chosen(run, fleet):
    wish, small = read_wish(PROD), dict.fromkeys(fleet, Facts(disk_bytes=2 << 30))
    write_file_sizes(PROD, wish.plan, Survey([differences(small)], [], {}, {}, [], []).file_sizes)
    assert read_wish(PROD).digest == wish.digest
    assert future_size(dict.fromkeys(fleet, Facts(disk_bytes=9 << 30))) is None  # all are new again
    run("init", "found", "--recover", "prod/n1.bundle")
    run("init", "prod", *HOSTS[1:], "d")
    for bundle in "prod/n3.bundle", "found/n0.bundle":
        assert values_in(unpack(Path(bundle))["broker.conf"])[SIZE_KEY] == "268435456"


def test_a_store_is_found_with_its_file_and_without(tmp_path, monkeypatch):
    monkeypatch.setattr(confs, "STATE", tmp_path)
    data = str(tmp_path / "data")
    assert on_machine._store("broker.conf", None, data) == ""
    for store in tmp_path / "data/broker/store", tmp_path / "broker/store":
        (store / "dledger-n0").mkdir(parents=True)
        assert on_machine._store("broker.conf", None, data) == str(store)
        assert on_machine._store("broker.conf", b"storePathRootDir=%b" % store, "") == str(store)
    assert on_machine._store("broker.conf", b"storePathRootDir=%b/new" % tmp_path, data) == ""

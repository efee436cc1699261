"""Data disks, the archive, the dashboard and further broker groups in the folder of `init`."""

import json
import os
import pwd
import tarfile
from pathlib import Path
from zipfile import ZipFile

import msgspec
import pytest
from msgspec.structs import replace

from ledgermq import __version__
from ledgermq.client.profile import read_profile
from ledgermq.deploy import confs, drop_ins, placing, service
from ledgermq.deploy.apply import package, survey
from ledgermq.deploy.apply.edits import loses_dashboard
from ledgermq.deploy.apply.facts import Facts, GroupState, Server
from ledgermq.deploy.apply.members import steps_of
from ledgermq.deploy.apply.wish import read_wish
from ledgermq.deploy.bundle import values_in
from ledgermq.deploy.record import Applied, Record
from ledgermq.tooling.errors import CommandError
from tests.unit.deploy.test_apply import PROD, differences, fleet, keys, with_file
from tests.unit.deploy.test_setup import HOSTS, broker, run

__all__ = ["fleet", "run"]


def future(fleet: dict, number: int = 0) -> dict[str, dict[str, str]]:
    return {edit.name: values_in(edit.after) for edit in differences(fleet, number).edits}


@pytest.mark.parametrize(
    ("option", "told"),
    [
        ("--data-dir=data", "no plain absolute path"),
        ("--data-dir=/my data", "no plain absolute path"),
        ("--data-dir=/data/../home", "no plain absolute path"),
        ("--data-dir=/home/mq", "cannot see home folders"),
        ("--data-dir=other=/data", "other is no machine"),
        ("--dashboard=other", "other is no machine"),
        ("--group=RaftNode00", "no further broker group"),
        ("--group=../second", "no further broker group"),
        ("--group=RaftNode01=a,b", "not 2"),
    ],
)
def test_a_wrong_option_writes_nothing(run, option, told):
    assert told in run("init", "prod", *HOSTS, option, code=2)
    assert not PROD.exists()


def test_only_a_folder_with_a_layout_is_closed_to_the_last_release(run, fleet):
    for host, version in (HOSTS[0], 3), ("", 2):
        run("init", "prod", "--dashboard", host)
        assert json.loads((PROD / "cluster.json").read_text())["version"] == version


def test_a_store_stays_where_it_is_and_a_replacement_gets_the_data_disk(run, fleet):
    stores = {"broker.conf": "/var/lib/ledgermq/broker/store"}
    run("init", "prod", "--data-dir", "/data/")
    assert future(fleet)["broker.conf"]["storePathRootDir"] == "/data/broker/store"
    fleet = {machine: replace(facts, stores=stores) for machine, facts in fleet.items()}
    with pytest.raises(CommandError, match="has a store in /var/lib/ledgermq/broker/store"):
        differences(fleet)
    run("init", "prod", *HOSTS[:2], "new", "--data-dir", "", "--data-dir", "new=/ssd")
    assert "storePathRootDir" not in differences(fleet).edits[1].changes
    assert future(fleet, 2)["broker.conf"]["storePathRootDir"] == "/ssd/broker/store"
    assert broker("n3")["storePathRootDir"] == "/ssd/broker/store"


def test_a_store_that_was_put_on_the_data_disk_by_hand_stays(run, fleet):
    fleet = with_file(fleet, "storePathRootDir=/data/mine\n")
    fleet = {m: replace(f, stores={"broker.conf": "/data/mine"}) for m, f in fleet.items()}
    run("init", "prod", "--data-dir", "/data")
    assert differences(fleet).lines() == []


def test_the_drop_in_follows_from_the_file():
    """A store path that an operator has set by hand gets its drop-in on a new machine too."""
    assert (
        drop_ins.text_of("broker.conf", {"storePathRootDir": "/var/lib/ledgermq/broker/a"}) is None
    )
    values = {
        "storePathRootDir": "/my 100%",
        "storePathIndex": "/my 100%/index",
        "abortFile": "/run/abort",
        "tieredStoreFilePath": "/nfs",
    }
    assert drop_ins.text_of("broker.conf", values).decode().splitlines()[1:] == [
        "[Unit]",
        'RequiresMountsFor="/my 100%%"',
        "[Service]",
        'ReadWritePaths="-/my 100%%"',
        'ReadWritePaths="-/nfs"',
    ]
    files = service.unit_files({"b.conf": b"storePathRootDir=/b"}, service.shipped_folder())
    [path] = [path for path, text in files.items() if text and path.suffix == ".conf"]
    assert [service.is_unit_of(path, name) for name in ("b.conf", "b2.conf")] == [True, False]


def test_the_service_may_create_a_store_again_on_a_data_disk():
    store = confs.store_of("RaftNode01.conf", "/data")
    text = drop_ins.text_of("RaftNode01.conf", {"storePathRootDir": str(store)}).decode()
    assert f'RequiresMountsFor="{store}"' in text
    assert f'ReadWritePaths="-{store.parent}"' in text
    assert store.parent == Path("/data/RaftNode01")


@pytest.mark.parametrize("folders", [["data/mine"], ["data/broker", "data/broker/store"]])
def test_a_store_gets_a_folder_only_on_a_disk_that_is_there(tmp_path, monkeypatch, folders):
    for name in "ETC", "STATE", "INSTALL":
        monkeypatch.setattr(placing, name, tmp_path / name)
    monkeypatch.setattr(confs, "STATE", tmp_path / "STATE")
    user = pwd.struct_passwd(("ledgermq", "", os.getuid(), os.getgid(), "", "/", ""))
    files = {"broker.conf": b"storePathRootDir=%b" % (tmp_path / folders[-1])}
    with pytest.raises(CommandError, match=f"has no folder {tmp_path}/data. Mount"):
        placing.make_folders(user, tmp_path, files)
    (tmp_path / "data").mkdir()
    given = set()
    monkeypatch.setattr(os, "chown", lambda path, *_: given.add(path))
    placing.make_folders(user, tmp_path, files)
    assert {(tmp_path / each).stat().st_mode & 0o777 for each in folders} == {0o750}
    on_the_disk = {path for path in given if path.is_relative_to(tmp_path / "data")}
    assert on_the_disk == {tmp_path / each for each in folders}
    with pytest.raises(CommandError, match=f"has no folder {tmp_path}/nfs. Mount"):
        placing.check_folders({"broker.conf": b"tieredStoreFilePath=%b/nfs" % tmp_path})


def test_new_keys_of_the_bucket_are_a_new_setting(run, fleet):
    keys("objectStoreKeyFile=bucket.yml\n")
    assert "Cannot read prod/settings/bucket.yml" in run("apply", "prod", code=2)
    paths = set()
    for secret in "first", "second":
        keys(secret, "bucket.yml")
        paths.add(path := Path(future(fleet)["broker.conf"]["objectStoreKeyFile"]))
        assert (path.parent, read_wish(PROD).copies) == (confs.ETC, {path.name: secret.encode()})
    assert len(paths) == 2
    keys("objectStoreKeyFile=/etc/ledgermq/bucket.yml\ntieredStoreFilePath=/nfs\n")
    assert "write objectStoreKeyFile=bucket.yml" in run("apply", "prod", code=2)
    (PROD / "settings/bucket.yml").unlink()
    assert len(differences(fleet).edits[1].changes) == 2
    for line in "objectStoreKeyFile=../ca.key", "tieredStoreFilePath=archive":
        keys(line)
        assert "needs an absolute path" in run("apply", "prod", code=2)


def test_the_dashboard_gets_a_profile_and_follows_its_machine(run, fleet, tmp_path):
    run("init", "prod", "--dashboard", HOSTS[2])
    assert differences(fleet).lines() == []
    assert "start: ledgermq-dashboard" in differences(fleet, 2).lines()
    values = future(fleet, 2)["dashboard.conf"]
    path = Path(values["LEDGERMQ_PROFILE"])
    assert f'Environment="LEDGERMQ_PROFILE={path}"'.encode() in drop_ins.text_of(
        "dashboard.conf", values
    )
    (tmp_path / "copy").write_bytes(read_wish(PROD).copies[path.name])
    own = read_profile(PROD / "operator.profile").values
    assert read_profile(tmp_path / "copy").values == own | {
        "tls.client.trustCertPath": "/etc/ledgermq/ca.pem"
    }
    run("init", "prod", *HOSTS[:2], "new")
    plan = read_wish(PROD).plan
    assert plan.layout.dashboard == "new"
    for applied, is_stopped in (Applied(values), True), (Applied(), False):
        facts = Facts(record=Record(files={"dashboard.conf": applied}))
        assert loses_dashboard(plan, plan.machines[0], facts) == is_stopped


def test_a_folder_of_wheels_gives_the_extras_that_it_has(tmp_path, monkeypatch):
    needs = {"aiohttp": "dashboard", "obstore": "s3", "lz4": "lz4", "celery": "celery"}
    with ZipFile(tmp_path / f"ledgermq-{__version__}-py3-none-any.whl", "w") as wheel:
        lines = (f"Requires-Dist: {name}; extra == '{extra}'\n" for name, extra in needs.items())
        wheel.writestr(f"ledgermq-{__version__}.dist-info/METADATA", "".join(lines))
    for name in "aiohttp", "lz4", "celery":
        (tmp_path / f"{name}-1-py3-none-any.whl").touch()
    monkeypatch.setattr(package, "build_of", lambda _: "same")
    assert package.Package(tmp_path).pip_arguments([])[-1].startswith("ledgermq[dashboard,lz4]==")


def test_a_further_group_gets_the_first_ones_edits_with_its_own_identity(run, fleet):
    """`preferredLeaderId` applies only if the group has those nodes."""
    more = "deleteWhen=05\ngroupAddress=lb:1\nmappedFileSizeCommitLog=9\nstorePathIndex=/ssd/i\n"
    fleet = with_file(fleet, f"{more}bindAddress={HOSTS[0]}\n")
    keys("preferredLeaderId=n0\n")
    said = run("init", "prod", "--group", "RaftNode01", "--group", "RaftNode02=d,e,f")
    assert "prometheus.yml" in said
    assert '"f:5757"' in (PROD / "prometheus.yml").read_text()
    same, other = future(fleet, 1)["RaftNode01.conf"], future(fleet, 4)
    assert (same["listenPort"], same["metricsPromExporterPort"]) == ("11011", "5657")
    assert (same["dLegerSelfId"], same["preferredLeaderId"]) == ("n1", "n0")
    assert list(other) == ["RaftNode02.conf"]
    assert other["RaftNode02.conf"] == broker("n4") | {"deleteWhen": "05", "bindAddress": "e"}
    assert broker("n4")["dLegerPeers"] == "n3-d:21111;n4-e:21111;n5-f:21111"
    assert "Use `ledgermq apply`" in run("join", "prod/n4.bundle", code=1)
    run("init", "prod", "--group", "RaftNode02=")
    assert not (PROD / "n4.bundle").exists()


def test_a_disabled_broker_of_a_further_group_stays_off(run, fleet):
    run("init", "prod", "--group", "RaftNode01")
    record = Record(files={"RaftNode01.conf": Applied()})
    assert differences({m: replace(f, record=record) for m, f in fleet.items()}).lines() == []


def test_further_groups_follow_a_replacement_and_growth(run, fleet):
    """A group on the same machines as the first one also grows with it."""

    def steps(number: int, before) -> list[str]:
        members = list(map(before.peer, before.machines))
        group = read_wish(PROD).plan.groups[number]
        return list(map(str, steps_of(group, members, {peer[:2] for peer in members})))

    run("init", "prod", "--group", "RaftNode01", "--group", f"RaftNode02={HOSTS[2]},d,e")
    _, same, other = read_wish(PROD).plan.groups
    run("init", "prod", *HOSTS[:2], "new")
    assert steps(1, same) == steps(2, other) == [f"n5 at new replaces n2 at {HOSTS[2]}"]
    _, same, other = read_wish(PROD).plan.groups
    run("init", "prod", *HOSTS[:2], "new", "d", "g", "--group", "RaftNode02=new,d,h")
    assert steps(1, same) == ["add n3 at d", "add n6 at g"]
    assert steps(2, other) == ["n7 at h replaces n4 at e"]


def test_a_group_that_was_made_by_hand_gets_no_twin(run, fleet):
    run("init", "prod", "--group", "RaftNode01")
    group = read_wish(PROD).plan.groups[1]
    survey._refuse_twin(group, GroupState(), differences(fleet).edits)
    by_hand = with_file(fleet, "brokerName=RaftNode01\n", name="second.conf")
    for state, machines in (GroupState(), by_hand), (GroupState(is_registered=True), fleet):
        with pytest.raises(CommandError, match="stays as it is"):
            survey._refuse_twin(group, state, differences(machines).edits)


def test_a_group_made_by_hand_on_another_machine_is_not_taken_for_the_first(run, fleet):
    run("init", "prod", *HOSTS[:2], "new", "--group=RaftNode01=d,e,f", "--group-address=lb:1")
    other = read_wish(PROD).plan.all_machines[3]
    fleet = {m: replace(f, servers=dict.fromkeys(f.servers, Server(1))) for m, f in fleet.items()}
    fleet[other] = Facts({"broker.conf": Server(1, True)}, {"broker.conf": b"brokerName=Mine\n"})
    assert future(fleet, 3)["broker.conf"] == {"brokerName": "Mine"}
    assert future(fleet, 2)["broker.conf"]["brokerName"] == "RaftNode00"


def test_a_lost_folder_gets_its_layout_back(run, fleet):
    run("init", "prod", "--group=RaftNode01=d,e,f", "--data-dir=/data", "--dashboard=d")
    layout = read_wish(PROD).plan.layout
    Path("applied.json").write_bytes(msgspec.json.encode(Record(layout=layout)))
    with tarfile.open("prod/n0.bundle", "a") as bundle:
        bundle.add("applied.json")
    run("init", "found", "--recover", "prod/n0.bundle")
    assert read_wish(Path("found")).plan.layout == layout

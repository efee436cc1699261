"""`ledgermq init`, and `ledgermq join` in a temporary folder with recorded commands."""

import errno
import json
import os
import pwd
import re
import ssl
import tarfile
import tempfile
from datetime import datetime, timedelta
from pathlib import Path

import pytest
import yaml
from cryptography import x509

from ledgermq.base import flush
from ledgermq.client.profile import read_profile
from ledgermq.deploy import certificates, fit, join, placing, service
from ledgermq.deploy.bundle import pack, unpack, values_in
from ledgermq.local import cli
from tests.support.cluster import ROOT

HOSTS = ("192.168.0.11", "192.168.0.12", "192.168.0.13")


@pytest.fixture
def run(tmp_path, monkeypatch, capsys):
    """Run `ledgermq` in a temporary folder; return what it prints."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(cli.processes, "end_by_interrupt", lambda: None)

    def run(*words: str, code: int = 0) -> str:
        with pytest.raises(SystemExit) as ended:
            cli.main(words)
        said = "".join(capsys.readouterr())
        assert (ended.value.code or 0) == code, said
        return said

    return run


def files(node: str, folder: str = "prod") -> dict[str, bytes]:
    return unpack(Path(folder, f"{node}.bundle"))


def broker(node: str) -> dict[str, str]:
    return values_in(files(node)["broker.conf"])


def handshake(node: str, host: str) -> None:
    """Connect in memory, with the strict checks that are Python 3.13's default."""
    Path("server.pem").write_bytes(files(node)["server.pem"])
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.load_cert_chain("server.pem")
    client = ssl.create_default_context(cafile="prod/ca.pem")
    client.verify_flags |= ssl.VERIFY_X509_STRICT
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    near = client.wrap_bio(down, up, server_hostname=host)
    for end in (near, server.wrap_bio(up, down, server_side=True)):
        with pytest.raises(ssl.SSLWantReadError):
            end.do_handshake()
    near.do_handshake()


def test_the_page_shows_the_finished_configuration(run):
    run("init", "prod", *HOSTS)
    written = re.sub(r"k[0-9a-f]{48}", "…", files("n0")["broker.conf"].decode())
    assert f"```properties\n{written}```" in (ROOT / "docs/deploy.md").read_text()


def test_secrets_are_private_and_the_cas_key_is_in_no_bundle(run):
    said = run("init", "prod", *HOSTS)
    modes = {path.name: path.stat().st_mode & 0o077 for path in Path().glob("prod/*")}
    assert [name for name, mode in modes.items() if mode] == ["ca.pem"]
    assert not Path("prod").stat().st_mode & 0o077
    key = Path("prod/ca.key").read_bytes().partition(b"PRIVATE KEY-----")[2]
    assert all(key not in path.read_bytes() for path in Path().glob("prod/*.bundle"))
    keys = read_profile(Path("prod/operator.profile")).keys
    assert keys.secret_key in broker("n2")["initAuthenticationUser"]
    assert keys.secret_key not in said


def test_certificates_name_their_machine_and_the_shared_hosts(run):
    """A certificate names its machine, the group address, `--name` and `localhost`."""
    hosts = ("MQ-1.example.com.", "[FD00::0012]", "10.0.0.3", "d", "e")
    run(
        "init", "prod", *hosts, "--name=mq.example.com", "--group-address=lb:30911", "--allow-plain"
    )
    for host in ("mq-1.example.com", "mq.example.com", "lb", "localhost", "127.0.0.1"):
        handshake("n0", host)
    handshake("n1", "fd00::12")
    with pytest.raises(ssl.SSLCertVerificationError):
        handshake("n0", "10.0.0.3")
    conf = broker("n4")
    assert (conf["groupAddress"], conf["tls.server.mode"]) == ("lb:30911", "permissive")
    assert "n1-[fd00::12]:20911" in conf["dLegerPeers"]


@pytest.mark.parametrize("hosts", [(), HOSTS[::-1]])
def test_a_renewal_changes_only_the_certificates(run, hosts):
    run("init", "prod", *HOSTS, "--floating-ip", "192.168.0.100")
    before, profile = files("n1"), Path("prod/operator.profile").read_text()
    assert "apply prod" in run("init", "prod", *hosts)
    assert [name for name, text in files("n1").items() if text != before[name]] == ["server.pem"]
    assert Path("prod/operator.profile").read_text() == profile
    handshake("n1", "192.168.0.100")
    assert (
        x509.load_pem_x509_certificate(files("n1")["server.pem"]).subject.rfc4514_string()
        == "CN=n1"
    )


def test_a_replacement_gets_a_new_id_and_a_machine_that_returns_its_own(run):
    run("init", "prod", *HOSTS)
    Path("prod/shop.profile").write_text(f"namesrvAddr: {broker('n0')['namesrvAddr']}\n")
    said = run("init", "prod", "192.168.0.14", *HOSTS[1:])
    servers = "192.168.0.12:9876;192.168.0.13:9876;192.168.0.14:9876"
    assert "replacePeer -b RaftNode00 -i n0 -p n3-192.168.0.14:20911" in said
    assert "give Prometheus the new prod/prometheus.yml" in said
    assert re.findall(r"n\d", broker("n3")["dLegerPeers"]) == ["n0", "n1", "n2", "n3"]
    assert {read_profile(path).name_servers for path in Path().glob("prod/*.profile")} == {servers}
    assert not Path("prod/n0.bundle").exists()
    assert "-i n3 -p n0-192.168.0.11:20911" in run("init", "prod", *HOSTS)
    assert "-i n2 -p n4-new:20911" in run("init", "prod", *HOSTS[:2], "new")


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ("new", "three or five machines"),
        ("new a b", "not 2"),
        ("new a b c d", "not 4"),
        ("new a b A.", "a is named twice"),
        ("new a b c:9876", "without a port"),
        ("new a b 10.0.0.256", "no IP address or host name"),
        ("new a b c;d", "no IP address or host name"),
        ("new a b bücher", "no IP address or host name"),
        ("new a b fe80::1%eth0", "no IP address or host name"),
        ("new a b localhost", "cannot reach"),
        ("new a b 0.0.0.0", "cannot reach"),
        ("new a b c --floating-ip d", "not an IP address"),
        ("new a b 10.0.0.1 --floating-ip 10.0.0.1", "Choose an unused one"),
        ("new a b c --group-address 10.0.0.1", "use --floating-ip"),
        ("prod 192.168.0.11 b c", "replace one of them"),
        (f"prod {HOSTS[0]} b c d e", "replace one of them"),
        (". a b c", "is not empty"),
    ],
)
def test_wrong_arguments_write_nothing(run, words, expected):
    run("init", "prod", *HOSTS)
    before = {path: path.read_bytes() for path in Path().glob("*/**/*.*")}
    assert expected in run("init", *words.split(), code=2)
    assert {path: path.read_bytes() for path in Path().glob("*/**/*.*")} == before


@pytest.mark.parametrize("name", ["ca.key", "cluster.json"])
def test_a_damaged_folder_gets_no_new_secrets(run, name):
    run("init", "prod", *HOSTS)
    Path("prod", name).write_text("{}")
    assert "Restore it from your backup" in run("init", "prod", code=1)


@pytest.mark.parametrize("full_at", ["ca.pem", "n1.bundle", "operator.profile", "cluster.json"])
def test_init_can_be_repeated_after_a_full_disk(run, monkeypatch, full_at):
    def twice(*words: str) -> str:
        with monkeypatch.context() as patch:
            patch.setattr(flush, "replace_durably", replace_or_fail)
            assert "No space left on device. Correct" in run("init", "prod", *words, code=1)
        return run("init", "prod", *words)

    def replace_or_fail(source: Path, target: Path) -> None:
        if target.name == full_at:
            raise OSError(errno.ENOSPC, "No space left on device")
        source.replace(target)

    assert "1. Install the cluster" in twice(*HOSTS)
    handshake("n0", HOSTS[0])
    full_at = full_at.replace("ca.pem", "n3.bundle")
    said = twice(*HOSTS[:2], "new")
    assert "replacePeer -b RaftNode00 -i n2 -p n3-new:20911" in said
    assert "new addresses: operator.profile" in said
    assert read_profile(Path("prod/operator.profile")).name_servers.endswith(";new:9876")


class Machine:
    """The folders of `join`, with the commands that it has run as the service's user."""

    def __init__(self, root: Path, patch: pytest.MonkeyPatch) -> None:
        self.etc, self.state, self.checked = root / "etc", root / "state", []
        self.check = 0, ""
        places = {"ETC": self.etc, "STATE": self.state, "INSTALL": root / "opt/ledgermq"}
        for name, path in places.items():
            for module in (join, placing):
                patch.setattr(module, name, path, raising=False)
        for module in (join, placing):
            patch.setattr(module, "home_of", lambda name: self.state / Path(name).stem)
        user = pwd.struct_passwd(("ledgermq", "", os.getuid(), os.getgid(), "", "/", ""))
        patch.setattr(os, "geteuid", lambda: 0)
        patch.setattr(fit, "is_own_ip", HOSTS[0].__eq__)
        patch.setattr(placing.processes, "pids_of", lambda _: [])
        patch.setattr(service, "own_installation", lambda: root)
        patch.setattr(service, "service_user", lambda: user)
        patch.setattr(service, "has_systemd", lambda: False)
        patch.setattr(service, "run", self._run)

    def _run(self, command, user, env):
        self.checked.append(Path(command[0]).name)
        return self.check

    def files(self) -> dict[str, bytes]:
        return {path.name: path.read_bytes() for path in self.etc.iterdir()}


@pytest.fixture
def machine(run, tmp_path, monkeypatch) -> Machine:
    run("init", "prod", *HOSTS)
    return Machine(tmp_path, monkeypatch)


def test_without_systemd_join_prints_the_commands(run, machine):
    said = run("join", "prod/n0.bundle")
    assert machine.files() == files("n0")
    assert [p.name for p in machine.etc.iterdir() if p.stat().st_mode & 0o077] == ["ca.pem"]
    assert [*dict.fromkeys(machine.checked)] == re.findall(
        r"runuser -u ledgermq .*/(mq\w+) -c", said
    )
    assert "waits for n1 at 192.168.0.12, n2 at 192.168.0.13" in said


def test_a_second_join_replaces_only_the_certificate(run, machine):
    """Existing configuration files and units stay.

    `join` adds only missing CAs and a missing `metricsToken`, and names the keys in which the
    bundle differs.
    """
    run("join", "prod/n0.bundle")
    with (machine.etc / "broker.conf").open("a") as conf:
        conf.write("fileReservedTime=1\n")
    (machine.state / "broker/store").write_text("messages")
    before = machine.files()
    run("init", "prod", "--allow-plain")
    assert "other values for tls.enable, tls.server.mode" in run("join", "prod/n0.bundle")
    assert machine.files() == before | {"server.pem": files("n0")["server.pem"]}
    assert (machine.state / "broker/store").read_text() == "messages"


def test_join_refuses_the_bundles_of_other_machines_and_clusters(run, machine, monkeypatch):
    run("join", "prod/n0.bundle")
    before = machine.files()
    run("init", "other", *HOSTS)
    said = run("join", "other/n0.bundle", code=1)
    assert re.search("another CA.*--recover", said)
    assert "move" not in said
    assert "Use n0.bundle here" in run("join", "prod/n1.bundle", code=2)
    monkeypatch.setattr(fit, "is_own_ip", lambda _: False)  # behind NAT
    assert "the node n0, not n1" in run("join", "prod/n1.bundle", code=1)
    assert machine.files() == before
    run("join", "prod/n0.bundle")


def header(size: int) -> bytes:
    member = tarfile.TarInfo("a")
    member.size = size
    return member.tobuf(tarfile.GNU_FORMAT)


@pytest.mark.parametrize(("days", "told"), [(-810, "has expired"), (30, "is not valid yet")])
def test_join_keeps_the_certificate_if_the_new_one_is_not_valid(
    run, machine, monkeypatch, days, told
):
    class Shifted(datetime):
        @classmethod
        def now(cls, tz=None):
            return datetime.now(tz) + timedelta(days)

    run("join", "prod/n0.bundle")
    before = machine.files()
    monkeypatch.setattr(certificates, "datetime", Shifted)
    run("init", "prod")
    assert re.search(rf"{told}: it lasts from .*clock shows", run("join", "prod/n0.bundle", code=1))
    assert machine.files() == before


def test_join_refuses_a_certificate_without_the_group_address_in_use(run, machine):
    run("init", "prod", "--floating-ip", "192.168.0.100")
    run("join", "prod/n0.bundle")
    before = machine.files()
    run("init", "prod", "--floating-ip", "192.168.0.101")
    handshake("n0", "192.168.0.100")  # the brokers change one at a time
    run("init", "prod", "--floating-ip", "")
    assert "Clients of 192.168.0.100 would refuse" in run("join", "prod/n0.bundle", code=1)
    assert machine.files() == before


@pytest.mark.parametrize(
    "edit",
    [lambda pem: b"\xef\xbb\xbf# Ours\r\n" + pem.replace(b"\n", b"\r\n"), lambda _: b""],
    ids=["windows", "emptied"],
)
def test_a_renewal_knows_its_cluster_after_an_edit_of_the_ca(run, machine, edit):
    run("join", "prod/n0.bundle")
    path = machine.etc / "ca.pem"
    path.write_bytes(edited := edit(path.read_bytes()))
    run("init", "prod")
    run("join", "prod/n0.bundle")
    assert machine.files() == files("n0") | ({"ca.pem": edited} if edited else {})


@pytest.mark.parametrize("options", [(), ("--name=mq", "--floating-ip=10.0.0.9", "--allow-plain")])
def test_a_lost_folder_returns_and_the_certificates_change_last(run, machine, options):
    run("init", "prod", *options)
    run("join", "prod/n0.bundle")
    before, others, profile = (
        machine.files(),
        files("n2"),
        Path("prod/operator.profile").read_text(),
    )
    Path("prod").rename("lost")
    with tarfile.open("old.bundle", "w") as archive:
        archive.add(machine.etc, ".")
    assert "--new-certificates" in run("init", "prod", "--recover", "old.bundle")
    assert Path("prod/operator.profile").read_text() == profile
    assert Path("prod/prometheus.yml").read_text() == Path("lost/prometheus.yml").read_text()
    both = Path("prod/ca.pem").read_bytes()
    assert files("n2") == others | {"ca.pem": both, "server.pem": b""}
    for _ in range(2):
        assert "Kept the certificate" in run("join", "prod/n0.bundle")
        run("init", "prod")
    trusted = machine.files()["ca.pem"]
    assert machine.files() == before | {"ca.pem": trusted}
    assert {*x509.load_pem_x509_certificates(trusted)} == {*x509.load_pem_x509_certificates(both)}
    run("init", "prod", "--new-certificates")
    run("join", "prod/n0.bundle")
    assert machine.files()["server.pem"] == files("n0")["server.pem"] != b""
    handshake("n0", "mq" if options else HOSTS[0])


def test_a_machine_takes_no_certificate_in_the_join_that_brings_its_ca(run, machine):
    run("join", "prod/n0.bundle")
    before = machine.files()["server.pem"]
    run("init", "new", "--recover", "prod/n1.bundle", "--new-certificates")
    assert "and then this one again" in run("join", "new/n0.bundle")
    assert machine.files()["server.pem"] == before
    run("join", "new/n0.bundle")
    assert machine.files()["server.pem"] == files("n0", "new")["server.pem"]


def test_a_recovered_folder_gives_no_id_twice(run):
    run("init", "prod", *HOSTS)
    run("init", "prod", *HOSTS[1:], "d")
    run("init", "prod", *HOSTS[1:], "e")
    run("init", "new", "--recover", "prod/n4.bundle")
    assert "-i n4 -p n5-f:20911" in run("init", "new", *HOSTS[1:], "f")
    assert files("n5", "new")["server.pem"]
    assert not files("n1", "new")["server.pem"]


def remove_token(folder: Path) -> None:
    """Give a folder version 1, which has no token for the metrics."""
    plan = json.loads((folder / "cluster.json").read_text()) | {"version": 1}
    del plan["metrics_token"]
    (folder / "cluster.json").write_text(json.dumps(plan))
    for path in folder.glob("*.bundle"):
        old = {name: re.sub(rb"metricsToken=.*\n", b"", x) for name, x in unpack(path).items()}
        path.write_bytes(pack(old))


def test_an_older_folder_gets_a_token_for_its_metrics(run, machine):
    remove_token(Path("prod"))
    run("join", "prod/n0.bundle")
    assert not any(b"metricsToken" in text for text in machine.files().values())
    assert "give Prometheus" in run("init", "new", "--recover", "prod/n0.bundle")
    assert b"metricsToken=" in files("n0", "new")["broker.conf"]
    assert "give Prometheus" in run("init", "prod")
    token = broker("n1")["metricsToken"]
    assert "give Prometheus" not in run("init", "prod")
    assert broker("n1")["metricsToken"] == token
    assert run("join", "prod/n0.bundle").count("Added metricsToken") == 3
    assert machine.files() == files("n0")
    [job] = yaml.safe_load(Path("prod/prometheus.yml").read_text())["scrape_configs"]
    assert job["authorization"] == {"credentials": broker("n1")["metricsToken"]}
    assert len(job["static_configs"][0]["targets"]) == 9


def test_join_refuses_what_is_no_whole_bundle(run, machine):
    whole = files("n0")
    half_pair = whole | {"server.pem": whole["server.pem"][:-200]}
    for data in (
        b"",
        b"text",
        pack(whole)[:2000],
        pack(half_pair),
        pack(whole | {"ca.pem": b""}),
        header(1) + bytes(512) + header(-512) + bytes(2048),
        header(1 << 70) + bytes(2048),
        pack(whole | {"broker.conf": b""}),
    ):
        Path("wrong").write_bytes(data)
        assert "wrong is not a bundle" in run("join", "wrong", code=2)
    assert not machine.etc.exists()


@pytest.mark.parametrize(
    ("module", "name", "place"),
    [(tempfile, "NamedTemporaryFile", "a temporary file"), (flush, "flush_to_disk", "etc/ca.pem")],
)
def test_join_names_the_full_disk_and_can_be_repeated(run, machine, module, name, place):
    def fail(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(module, name, fail)
        assert re.search(f"{place}.*: No space left", run("join", "prod/n0.bundle", code=1))
    run("join", "prod/n0.bundle")
    assert machine.files() == files("n0")


def test_a_failed_check_starts_and_changes_nothing(run, machine):
    """Only an empty machine gets the files, so that the operator can correct them."""
    machine.check = 1, "cannot read server.pem"
    said = run("join", "prod/n0.bundle", code=1)
    assert "cannot read server.pem" in said
    assert "runuser" not in said
    assert (before := machine.files()) == files("n0"), "a first join leaves files to correct"
    run("init", "prod")
    assert "Nothing was changed" in run("join", "prod/n0.bundle", code=1)
    assert machine.files() == before


def test_join_says_that_the_c_extensions_are_missing(run, machine, monkeypatch):
    monkeypatch.setattr(join, "IS_COMPILED", False)
    assert "no C extensions" in run("join", "prod/n0.bundle")


def test_a_link_into_a_home_folder_is_hidden_too(tmp_path):
    """The units hide `/home`, `/root` and `/run/user`, so `join` refuses an installation there."""
    home = Path("/home", "anna", "python")
    (tmp_path / "python").symlink_to(home)
    assert service.hidden_path([Path("/opt/x"), Path("/homer")]) is None
    assert service.hidden_path([tmp_path / "python"]) == home


def test_the_drop_in_has_the_floating_ip():
    conf = b"groupAddressCommand=/opt/ledgermq/bin/mqaddress ip 10.0.0.9"
    found = service.unit_files({"broker.conf": conf}, service.shipped_folder())
    units = {path.name: text for path, text in found.items() if text}
    assert b"mqaddress ip 10.0.0.9 down" in units.pop("floating-ip.conf")
    assert units.keys() == {path.name for path in ROOT.glob("deploy/*.service")}


def test_init_names_the_scrape_file_when_its_targets_change(run):
    run("init", "prod", *HOSTS)
    assert "prometheus.yml" not in run("init", "prod")
    assert "the new prod/prometheus.yml" in run("init", "prod", *HOSTS, "d", "e")

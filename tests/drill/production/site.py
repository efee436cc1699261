"""Empty hosts with systemd and sshd, and an operator's host on which ledgermq is installed."""

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.drill.fast_try import ROOT
from tests.drill.hosts import Host, Lan, missing, run
from tests.interop import grpc_clients, jvm
from tests.interop.old_clients import python_package
from tests.support import wait_until
from tests.unit.docs.blocks import blocks_of

LACKS = [tool for tool in ("ssh", "sshd", "sudo", "iptables", "mvn") if not shutil.which(tool)]
MARKS = [
    pytest.mark.slow,
    pytest.mark.timeout(1500),
    pytest.mark.skipif(bool(missing() or LACKS), reason=missing() or f"needs {', '.join(LACKS)}"),
]

OPERATOR, *MACHINES, NEW = (f"192.168.0.{n}" for n in range(10, 15))
JAVA_VERSION = "5.3.3"
# All hosts have mounted this folder.
SHARED = "/srv/shared"
UNITS = "ledgermq-namesrv ledgermq-broker@broker ledgermq-proxy"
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


def step(word: str) -> str:
    """The first block of the pages about deployment that has this text."""
    pages = "deploy", "membership", "upgrade"
    blocks = [block for page in pages for block in blocks_of(ROOT / f"docs/{page}.md")]
    return next(block.text for block in blocks if word in block.text)


def type_block(host: Host, text: str, answers: str = "") -> str:
    """Type a block; its commands read `answers`, and not the lines that follow."""
    (host.root / "srv/answers").write_text(answers)
    return host.type(f"{{\n{text}\n}} </srv/answers", text)


class Site:
    """The hosts serve ssh from their first use on."""

    def __init__(self, lan: Lan) -> None:
        self._lan, self._ready = lan, set[str]()
        self.operator = self.host(OPERATOR)
        (self.operator.root / "etc/ssh/ssh_config").write_text(USE_SSH)
        self.install(OPERATOR, "/opt/own")
        self.operator.type('export PATH="/opt/own/bin:$PATH"', "the operator's PATH")

    def host(self, address: str) -> Host:
        host = self._lan.host(address)
        if address not in self._ready:
            self._ready.add(address)
            type_block(host, SERVE_SSH)
        return host

    def install(self, address: str, folder: str, wheels="/wheels") -> None:
        pip = f"{folder}/bin/pip install -q -f {wheels} $(echo {wheels}/ledgermq-*.whl)[dashboard]"
        self.at(address, f"python3.14 -m venv {folder}; {pip}")

    def at(self, address: str, text: str) -> str:
        return type_block(self.host(address), text)

    def type(self, text: str, answers: str = "") -> str:
        return type_block(self.operator, text, answers)

    def fails(self, command: str, answers: str = "") -> str:
        return self.type(f"if {command}; then false; fi", answers)

    def apply(self, options: str = "", *, fails: bool = False) -> str:
        """Apply the folder with the pure wheel, which spares the machines the compiler."""
        command = f"ledgermq apply prod --yes --package /wheels {options}"
        said = self.fails(command) if fails else self.type(command)
        print(said)
        return said

    def start(self, options: str = "") -> None:
        self.type(f"ledgermq init prod {' '.join(MACHINES)} {options}")
        assert self.apply().endswith("Verdict: passed\n")
        self.type('export LEDGERMQ_PROFILE="$PWD/prod/operator.profile"')

    def pids(self, addresses: list[str] = MACHINES) -> list[str]:
        show = f"systemctl show -p MainPID --value {UNITS}"
        return [pid for address in addresses for pid in self.at(address, show).split()]

    def members(self) -> list[str]:
        return sorted(re.findall(r" (n\d) ", self.type("mqadmin groupStatus -b RaftNode00")))

    @contextmanager
    def under_load(self) -> Iterator[None]:
        log = self.operator.root / "srv/load.log"
        log.write_text("")
        self.type(f"ledgermq load >/srv/{log.name} 2>&1 & load=$!")
        wait_until(lambda: re.search("received [1-9]", log.read_text()), 60, "the load")
        yield
        self.type(f"kill $load; wait $load || {{ cat /srv/{log.name}; false; }}")
        assert re.search(r"lost 0\nNothing is lost.\n", log.read_text()), log.read_text()


def build_wheel(source: Path, folder: Path, *more: str) -> None:
    """Build a wheel without a compiler, and fetch those that it needs."""
    pip = [sys.executable, "-m", "pip", "wheel", "--quiet", "-w", folder, f"{source}[dashboard,s3]"]
    env = os.environ | {"HATCH_BUILD_NO_HOOKS": "true"}
    subprocess.run([*pip, *more], check=True, timeout=300, env=env)


@pytest.fixture(scope="module")
def wheels(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("wheels")
    build_wheel(ROOT, folder, "hatchling", "cython", "setuptools")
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
def site(wheels: Path, tmp_path: Path) -> Iterator[Site]:
    def prepare(root: Path) -> None:
        (root / "srv/ledgermq").mkdir(parents=True)
        shutil.copytree(wheels, root / "wheels")
        (root / "etc/pip.conf").write_text("[global]\nno-index = true\nfind-links = /wheels\n")
        run("mount", "--mkdir", "--bind", shared, root / SHARED.lstrip("/"))
        for name in ("key", "key.pub"):
            shutil.copy(wheels / name, root / "srv")

    (shared := tmp_path / "shared").mkdir()
    shared.chmod(0o777)
    lan = Lan(tmp_path, {}, prepare)
    try:
        opened = Site(lan)
        for address in MACHINES:
            opened.host(address)
        yield opened
    finally:
        lan.close()


def served_certificates(site: Site, addresses: list[str]) -> set[str]:
    show = "import ssl, sys; print(hash(ssl.get_server_certificate((sys.argv[1], sys.argv[2]))))"
    places = [f"{address} {port}" for address in addresses for port in (9876, 10911, 8081)]
    return {site.type(f"PYTHONHASHSEED=0 python -c '{show}' {place}") for place in places}

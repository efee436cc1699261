"""Machines without Python get two broker groups, a data disk, an archive and a dashboard."""

import re
import shutil
import sys
import tarfile
from pathlib import Path

import pytest

from tests.drill.production.site import MACHINES, MARKS, NEW, OPERATOR, SHARED, Site
from tests.support import wait_until
from tests.support.s3 import ACCESS_KEY, BUCKET, SECRET_KEY

pytestmark = [
    *MARKS,
    pytest.mark.skipif(
        sys.base_prefix.startswith("/usr"), reason="needs a Python that can be moved"
    ),
]

FIFTH = "192.168.0.15"
PAGE = """import sys, urllib.request as r
print(r.build_opener(r.HTTPCookieProcessor()).open(sys.argv[1], timeout=20).read().decode())
"""


def pack_python(folder: Path) -> None:
    """Pack this Python as python-build-standalone does."""

    def needed(member: tarfile.TarInfo) -> tarfile.TarInfo | None:
        return None if {"site-packages", "test"} & {*Path(member.name).parts} else member

    with tarfile.open(folder / "cpython-3.14-install_only.tar.gz", "w:gz", compresslevel=1) as tar:
        for part in "bin", "lib":
            tar.add(Path(sys.base_prefix, part), f"python/{part}", filter=needed)


def empty_machine(site: Site, address: str) -> None:
    site.at(address, f"""
        rm -f /usr/bin/python3* /usr/local/bin/python3*
        mount -t tmpfs none {sys.base_prefix}
        mount --mkdir -t tmpfs -o size=1g,mode=755 none /data
    """)  # fmt: skip


def set_up_archive(site: Site) -> str:
    """Use a bucket if MinIO is installed, else a folder; return where the objects appear."""
    settings = site.operator.root / "srv/ledgermq/prod/settings"
    if not (minio := shutil.which("minio")):
        (settings / "broker.conf").write_text(f"tieredStoreFilePath={SHARED}\n")
        return SHARED
    site.type(f"""
        mkdir -p /srv/minio/{BUCKET}
        MINIO_ROOT_USER={ACCESS_KEY} MINIO_ROOT_PASSWORD={SECRET_KEY} MINIO_UPDATE=off \\
            MINIO_BROWSER=off {minio} server --address {OPERATOR}:9000 /srv/minio >/dev/null 2>&1 &
    """)
    (settings / "bucket.yml").write_text(f"accessKey: {ACCESS_KEY}\nsecretKey: {SECRET_KEY}\n")
    (settings / "broker.conf").write_text(
        f"objectStoreBucket={BUCKET}\nobjectStoreEndpoint=http://{OPERATOR}:9000\n"
        "objectStoreKeyFile=bucket.yml\n"
    )
    return f"/srv/minio/{BUCKET}"


def dashboard_page(site: Site, address: str) -> str:
    journal = site.at(address, "journalctl -o cat -u ledgermq-dashboard")
    url = re.findall(r"Dashboard: (\S+)", journal)[-1]
    return site.at(address, f"/opt/ledgermq/bin/python -c '{PAGE}' '{url}'")


def test_the_folder_describes_the_whole_cluster(site):
    for address in *MACHINES, NEW:
        empty_machine(site, address)
    hosts = ",".join([*MACHINES[1:], NEW])
    options = f"--data-dir /data --dashboard {MACHINES[2]} --group RaftNode01={hosts}"
    site.type(f"ledgermq init prod {' '.join(MACHINES)} {options}")
    archive = set_up_archive(site)
    assert "Put a standalone Python into" in site.apply(fails=True)
    pack_python(site.operator.root / "wheels")

    site.at(NEW, "umount /data; rmdir /data")
    assert re.search(rf"{NEW}: .*has no folder /data", site.apply(fails=True))
    assert not any("ledgermq" in site.at(each, "ls -A /opt") for each in (*MACHINES, NEW))
    site.at(NEW, "mkdir /data")
    assert re.search(
        r"(?s)RaftNode00\n.*lost +0\n.*RaftNode01\n.*lost +0\n.*: passed\n$", site.apply()
    )
    site.type('export LEDGERMQ_PROFILE="$PWD/prod/operator.profile"')
    site.type("mqadmin updateTopic -c RaftCluster -t T; mqadmin sendMessage -t T -p first")
    site.at(MACHINES[1], "ls /data/broker/store/dledger-n1 /data/RaftNode01/store/dledger-n1")
    assert len(site.at(NEW, "ps -u ledgermq -o args=").splitlines()) == 1
    assert "RaftNode01" in dashboard_page(site, MACHINES[2])
    for group, unit in ("RaftNode00", "broker"), ("RaftNode01", "RaftNode01"):
        fault = f"ssh {{host}} sudo systemctl kill -s KILL ledgermq-broker@{unit}"
        assert "Verdict: passed" in site.type(f"ledgermq drill --yes -b {group} --fault '{fault}'")
        wait_until(lambda g=group: g in site.type(f"find {archive} -type f"), 60, "the archive")
    assert site.apply().count("matches the folder") == 4

    site.type("ledgermq init prod --data-dir /srv")
    assert "has a store in /data/broker" in site.apply(fails=True)

    # The new machine takes over both brokers and the dashboard.
    empty_machine(site, FIFTH)
    site.type(f"ledgermq init prod {MACHINES[0]} {MACHINES[1]} {FIFTH} --data-dir /data")
    assert site.apply().count(f"n4 at {FIFTH} replaces n2") == 4
    site.at(FIFTH, "ls /data/broker/store/dledger-n4 /data/RaftNode01/store/dledger-n4")
    assert not site.at(MACHINES[2], "ps -u ledgermq -o args= || true")
    assert "RaftNode01" in dashboard_page(site, FIFTH)

    site.type("ledgermq init prod --group RaftNode02 --dashboard ''")
    said = site.apply()
    assert "Restarting" not in said
    assert re.search(r"(?s)RaftNode00\n.*RaftNode01\n.*RaftNode02\n.*lost +0\n.*: passed\n$", said)
    assert "dashboard" not in site.at(FIFTH, "ps -u ledgermq -o args=")
    assert "profile" not in site.at(FIFTH, "ls /etc/ledgermq")
    assert "first" in site.type("mqadmin consumeMessage -t T")
    site.type("mqadmin doctor")

import pytest

from tests.drill.guest import disks
from tests.drill.guest.machine import PATIENCE_S, Guest
from tests.interop import traffic
from tests.support import podman
from tests.support.hosts import Hosts


@pytest.fixture(scope="session")
def system():
    """Builds what needs a package mirror, before a test enters a host without a route out."""
    podman.require_image()
    disks.build_old_image()
    return disks.system()


@pytest.fixture
def guest(system, tmp_path, monkeypatch):
    """A machine that is off."""
    monkeypatch.setattr(traffic, "TIMEOUT_S", PATIENCE_S)
    monkeypatch.setattr(traffic, "FEED_PAUSE_S", 0.4)
    with Hosts("client") as hosts, hosts.inside("client"):
        machine = Guest(hosts, system, tmp_path)
        try:
            yield machine
        finally:
            machine.cut_power()
            for disk in (*tmp_path.glob("*.qcow2"), *tmp_path.glob("*.raw")):
                disk.unlink()

"""Official clients for the tests of containers, and the manual's fixture for Testcontainers."""

import re
import subprocess
import sys

from ledgermq import sync
from tests.interop.group_address.conftest import available, check_messages
from tests.interop.grpc_clients import PYTHON, grpc_client
from tests.interop.old_clients import python_package
from tests.interop.traffic import CLIENTS, Traffic
from tests.support.cluster import ROOT

_TESTCONTAINERS = "testcontainers==4.13.2"
_USER = """
def test_waits(rocketmq):
    print("addresses", *rocketmq, flush=True)
    input()
"""


def fetch_clients(folder):
    """Call this before the test enters a host without a route out."""
    for package in (PYTHON, _TESTCONTAINERS):
        python_package(package, with_dependencies=True)
    available(CLIENTS["java5"], "127.0.0.1:9876", folder)


def check_grpc(name_server, endpoint, folder):
    topic = f"Bills-{endpoint.partition('.')[0].partition(':')[0]}"
    with sync.Admin(name_server, timeout=60) as admin:
        admin.create_topic(topic)
        admin.create_group("billing")
    with grpc_client("python", endpoint, folder / topic) as session:
        session.run(f"receive,topic={topic},group=billing")
        session.run(f"send,topic={topic},kind=normal,bodies=a b c")
        session.until(lambda: len(session.report.of("received", "receive")) >= 3, 120, "messages")
        assert set(session.report.bodies("received", "receive")) == {"a", "b", "c"}


def check_fixture(engine, **send_options):
    """Run the fixture in a pytest of its own, and use its addresses."""
    page = (ROOT / "docs/containers.md").read_text("utf-8")
    [fixture] = re.findall(r"```python\n(.*?)```", page, re.DOTALL)
    (engine.folder / "test_user.py").write_text(fixture + _USER)
    env = engine.env | {
        "PYTHONPATH": str(python_package(_TESTCONTAINERS)),
        # Ryuk, which removes forgotten containers, is an image from a registry.
        "TESTCONTAINERS_RYUK_DISABLED": "true",
        "TESTCONTAINERS_CONNECTION_MODE": "docker_host",
        "TESTCONTAINERS_HOST_OVERRIDE": engine.address,
    }
    with subprocess.Popen(
        [sys.executable, "-m", "pytest", "-qs", "test_user.py"], cwd=engine.folder, env=env,
        stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True,
    ) as user:  # fmt: skip
        line = user.stdout.readline()
        assert line.startswith("addresses"), line + user.communicate()[0]
        _, name_server, endpoint = line.split()
        check_grpc(name_server, endpoint, engine.folder)
        with Traffic(name_server, engine.folder) as traffic:
            traffic.start("java5-send", "java5-push", **send_options)
            traffic.settle()
            traffic.wait_steady()
            check_messages(traffic)
        assert "1 passed" in user.communicate("\n")[0]

"""The story of docs/chaos.md, with three clients: only the idempotent handler survives."""

import re
import shlex
import sys
from pathlib import Path

import pytest

from tests.interop import jvm
from tests.interop.conftest import unavailable
from tests.interop.grpc_clients import PYTHON
from tests.interop.old_clients import ClientMissingError, python_package
from tests.support.cluster import ROOT
from tests.support.toxiproxy import toxiproxy

from .shop import audit, make_shop, report, run

pytestmark = pytest.mark.chaos

CLIENTS = pytest.mark.parametrize(
    "client", ["python", *(pytest.param(c, marks=pytest.mark.interop) for c in ("java", "grpc"))]
)
OTHERS = ROOT / "examples" / "other_clients"
# The gRPC client would look up the route to a public address.
ON_LOOPBACK = """
import runpy, sys
from rocketmq.v5.util.misc import Misc
Misc.get_local_ip = staticmethod(lambda: "127.0.0.1")
runpy.run_path(sys.argv.pop(1), run_name="__main__")
"""


@pytest.fixture
def shop(tmp_path: Path) -> Path:
    return make_shop(tmp_path)


def program(client: str, home: Path) -> str:
    """The end of the command line, up to the name of the handler."""
    if client == "python":
        page = (ROOT / "docs" / "chaos.md").read_text()
        [command] = re.findall(r"ledgermq chaos (.* -- python examples/payments.py) naive", page)
        return str(command)
    try:
        if client == "java":
            jvm.require_tools()
            words = ["java", *jvm.QUICK_FLAGS, *jvm.isolation(home)]
            words += ["-cp", jvm.class_path("5.3.3", "rocketmq-client"), f"{OTHERS}/Payments.java"]
        else:
            package = python_package(PYTHON, with_dependencies=True)
            words = ["env", f"HOME={home}", f"PYTHONPATH={package}", sys.executable, "-P"]
            words += ["-c", ON_LOOPBACK, f"{OTHERS}/payments_grpc.py"]
    except (jvm.JavaMissingError, ClientMissingError) as e:
        unavailable(str(e))
    return f"-- {shlex.join(words)}"


def balance(shop: Path, options: str, client: str, handler: str, count: int = 200) -> int:
    """Run the example; check that only a wrong balance fails it."""
    command = f"ledgermq chaos --toxiproxy {toxiproxy()} {options} {program(client, shop)}"
    done = run(shop, f"{command} {handler} {'' if client == 'java' else '--count'} {count}")
    print(done.stderr)
    found = re.search(rf"paid {10 * count}, balance (\d+)", done.stdout)
    assert found, done.stdout
    is_wrong = int(found[1]) != 10 * count
    assert report(shop)["violations"] == ["the program ended with exit code 1"] * is_wrong
    assert done.returncode == is_wrong
    assert audit(shop)["incomplete"] == []
    return int(found[1])


@CLIENTS
def test_the_naive_handler_fails(shop: Path, client: str) -> None:
    assert balance(shop, "--seed 1", client, "naive") > 2000


@CLIENTS
def test_the_idempotent_handler_passes(shop: Path, client: str) -> None:
    assert balance(shop, "--seed 1", client, "idempotent", count=120) == 1200


@pytest.mark.parametrize("fault", ["deliver again", "store twice"])
@CLIENTS
def test_each_kind_of_duplicate_reaches_the_handler(shop: Path, client: str, fault: str) -> None:
    assert balance(shop, f"--only '{fault}' --faults 1", client, "naive") > 2000

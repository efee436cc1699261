"""The commands of `ledgermq` and `mqadmin` are imported when they are called."""

import subprocess
import sys

import click
import pytest

from ledgermq import local
from ledgermq.admin import mqadmin
from ledgermq.local import cli


@pytest.mark.parametrize("group", [cli.cli, mqadmin.cli], ids=["ledgermq", "mqadmin"])
def test_every_command_can_be_imported_under_its_name(group):
    context = click.Context(group)
    names = group.list_commands(context)

    assert [group.get_command(context, name).name for name in names] == names


def test_every_public_name_of_the_local_cluster_can_be_imported():
    assert [getattr(local, name).__name__ for name in local.__all__] == local.__all__


def test_status_imports_no_other_command_and_leaves_the_collector_on():
    unused = "ledgermq.deploy ledgermq.admin ledgermq.client.producer ledgermq.tooling.ready"
    unused += " tempfile logging.handlers"
    code = (
        "import gc, sys; from ledgermq.local.cli import cli; cli.get_command(None, 'status');"
        "print(gc.isenabled(), [name for name in sys.argv[1:] if name in sys.modules])"
    )

    shown = subprocess.check_output([sys.executable, "-c", code, *unused.split()], timeout=60)

    assert shown == b"True []\n"

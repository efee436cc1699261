"""Rows and messages agree in ordinary programs."""

import asyncio
import json
import os
import subprocess
import sys

import pytest

from .conftest import TABLES


async def test_rows_and_messages_agree(db, group):
    TABLES.drop_all(db.engine)
    done = await asyncio.to_thread(
        subprocess.run,
        [sys.executable, "-m", "tests.integration.outbox.programs", db.url],
        env=os.environ | {"NAMESRV_ADDR": group.names},
        capture_output=True,
        text=True,
    )
    assert (done.returncode, done.stderr) == (0, "")
    found, bodies = json.loads(done.stdout), await group.bodies()
    saved = sorted(name for name in found["programs"] if "saved_" in name)
    assert sorted(found["saved"]) == saved
    assert len(saved) == 14 < len(found["programs"])
    ends = {name: ["#1", "#2"] if "two_messages" in name else [""] for name in saved}
    in_order = sorted(bodies, key=lambda body: body.partition("#")[0])
    assert in_order == [name + end for name in saved for end in ends[name]]
    assert not db.waiting()


@pytest.mark.thorough
def test_the_package_works_without_sqlalchemy():
    program = """
import sys
from ledgermq import *
import ledgermq.testing
assert "sqlalchemy" not in sys.modules
sys.modules["sqlalchemy"] = None
sync.Outbox()
"""
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=False
    )
    assert done.stderr.endswith("Install it: pip install 'ledgermq[outbox]'\n")

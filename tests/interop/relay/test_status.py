"""The relay of `ledgermq start` in `ledgermq status`."""

import os
import subprocess
import sys
from pathlib import Path

import pytest


@pytest.mark.interop
def test_status_names_the_role_of_the_relay(relayed):
    cluster, _ = relayed
    words = [Path(sys.executable).with_name("ledgermq"), "status"]
    env = os.environ | {"STORE_ROOT": str(cluster.settings.folder)}
    rows = subprocess.check_output(words, env=env, text=True, timeout=60).splitlines()
    assert ["relay", "relay"] in [row.split()[:2] for row in rows]

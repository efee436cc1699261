"""Fixtures of the tests of delivery."""

import pytest

from ledgermq.broker.requests.pull import pulls
from tests.support.deploys import Deploy


@pytest.fixture
async def deploy(tmp_path, request, monkeypatch):
    monkeypatch.setattr(pulls, "_WAIT_S", 0.05)
    async with Deploy() as made:
        await made.open(tmp_path, getattr(request, "param", 1))
        yield made

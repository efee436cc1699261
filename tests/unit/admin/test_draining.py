"""The wait for a drained broker, when the cluster does not respond."""

import pytest

from ledgermq.admin.move import draining
from ledgermq.client.errors import AdminError


async def test_wait_ends_with_an_error_that_does_not_pass(monkeypatch, capsys):
    monkeypatch.setattr(draining, "ROUND_S", 0)

    async def look():
        raise AdminError("access is denied", "Use another account")

    with pytest.raises(AdminError, match="access is denied"):
        await draining.Draining(None, None, "RaftNode00").until_empty(look)
    assert capsys.readouterr().err.count("retrying") == draining.MAX_FAILED_ROUNDS - 1

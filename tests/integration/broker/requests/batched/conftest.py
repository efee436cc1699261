"""Runs a test with each encoder. No frame is deferred, so connections are served in its order."""

import pytest

from ledgermq.broker.requests.send import batcher as send_batcher
from ledgermq.broker.requests.send.encoder import SendEncoder
from ledgermq.compiled import PAIRS
from tests.unit.remoting.conftest import endless_turns

__all__ = ["endless_turns"]


@pytest.fixture(params=["pure", pytest.param("compiled", marks=pytest.mark.compiled)])
def encoder(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    if request.param == "pure":
        pure = next((pair.pure for pair in PAIRS if pair.twin is SendEncoder), SendEncoder)
        monkeypatch.setattr(send_batcher, "SendEncoder", pure)
    return str(request.param)

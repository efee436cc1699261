"""Runs a test with each encoder."""

import pytest

from ledgermq.broker.requests.send import batcher as send_batcher
from ledgermq.broker.requests.send.encoder import SendEncoder
from ledgermq.compiled import PAIRS


@pytest.fixture(params=["pure", pytest.param("compiled", marks=pytest.mark.compiled)])
def encoder(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    if request.param == "pure":
        pure = next((pair.pure for pair in PAIRS if pair.twin is SendEncoder), SendEncoder)
        monkeypatch.setattr(send_batcher, "SendEncoder", pure)
    return str(request.param)

"""The settings that `mqadmin createProfile` prints for other clients."""

import re
from pathlib import Path

import pytest

from ledgermq.admin.commands.profiles import _settings
from ledgermq.client.profile import Profile

TLS = {"tls.enable": "true", "tls.client.trustCertPath": "/ca.pem"}


@pytest.mark.parametrize(
    ("endpoints", "tls", "used", "warns"),
    [
        ("10.0.0.1:8081;10.0.0.2:8081", {}, ["10.0.0.1:8081;10.0.0.2:8081"], False),
        ("10.0.0.1:8081;10.0.0.2:8081", TLS, ["10.0.0.1:8081"], True),
        ("a:8081;b:8081", {}, ["a:8081"], True),
        ("[fd00::1]:8081;[fd00::2]:8081", TLS, [], True),
        ("mq.example.com:8081", TLS, ["mq.example.com:8081"], False),
    ],
)
def test_pythons_grpc_client_gets_what_it_can_use(endpoints, tls, used, warns):
    values = {"grpcEndpoints": endpoints, "accessKey": "shop", "secretKey": "k"}
    printed = "\n".join(_settings(Profile(Path("/shop.profile"), values | tls)))
    assert re.findall(r'ClientConfiguration\("(.*?)"', printed) == used
    assert ("--name" in printed) == warns
    assert ("rocketmq.producer.tls-enable=true" in printed) == bool(tls)

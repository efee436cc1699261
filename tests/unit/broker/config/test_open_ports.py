"""With accounts, the start names the ports that strangers can still use."""

from pathlib import Path

import pytest

from .config_files import load, read_standalone

SECRET = "peerSecretFile=/s\n"
CERTIFICATES = "tls.server.mode=enforcing\ntls.server.need.client.auth=require\n"


@pytest.mark.parametrize(
    ("text", "ports"),
    [
        pytest.param("", [], id="a derived secret"),
        pytest.param(
            "haListenPort=7\npeerAuthMode=permissive\n", ["7 (haListenPort)"], id="at another port"
        ),
        pytest.param(SECRET, [], id="a secret"),
        pytest.param(SECRET + "peerAuthMode=permissive\n", ["10912 (haListenPort)"], id="not yet"),
        pytest.param("peerNeedsCertificate=true\n", [], id="certificates of peers"),
        pytest.param(CERTIFICATES, [], id="certificates of all"),
        pytest.param("brokerRole=SLAVE\nbrokerId=1\n", [], id="a slave has no such port"),
        pytest.param("bindAddress=127.0.0.1\n", [], id="this machine only"),
        pytest.param(
            SECRET + "metricsExporterType=PROM\n", ["5557 (metricsPromExporterPort)"], id="figures"
        ),
        pytest.param(
            SECRET + "metricsExporterType=PROM\nmetricsPromExporterHost=127.0.0.1\n",
            [],
            id="figures for this machine",
        ),
    ],
)
def test_ports_that_accounts_do_not_protect(tmp_path: Path, text: str, ports: list[str]) -> None:
    warnings = read_standalone(tmp_path, f"aclEnable=true\n{text}").warnings
    assert [w for w in warnings if "not protect" in w] == warnings
    assert [w.partition("not protect port ")[2].partition(":")[0] for w in warnings] == ports
    assert not read_standalone(tmp_path, text).warnings, (
        "everything is open then, and the start says so"
    )


def test_the_warning_about_metrics_names_no_key_that_the_file_lacks(tmp_path: Path) -> None:
    inner = 'innerClientAuthenticationCredentials={"accessKey":"a","secretKey":"b"}'
    text = f"authenticationEnabled=true\n{inner}\nmetricsExporterType=PROM\n"
    [warning] = [w for w in read_standalone(tmp_path, text).warnings if "5557" in w]
    assert "aclEnable" not in warning


def test_the_port_of_a_groups_nodes(tmp_path: Path) -> None:
    peers = "dLegerPeers=n0-10.0.0.1:40911;n1-10.0.0.2:40911;n2-10.0.0.3:40911\nnamesrvAddr=a:1\n"
    _, [warning] = load(tmp_path, f"aclEnable=true\npeerAuthMode=permissive\n{peers}")
    assert (
        "port 40911 (dLegerPeers): any host that reaches it can read and change the log" in warning
    )
    assert load(tmp_path, "aclEnable=true\nnamesrvAddr=a:1\n")[1] == [], "all on this machine"

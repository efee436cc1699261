"""The command `mqproxy`."""

import os
import subprocess
import sys
import urllib.request

import pytest

from ledgermq.proxy import __main__ as program
from ledgermq.proxy.__main__ import main
from tests.support import free_ports
from tests.support.output import read_line


@pytest.mark.parametrize(
    ("words", "code", "said"),
    [
        pytest.param(["-h"], 0, "usage: mqproxy [-c <arg>]", id="help"),
        pytest.param(["-v"], 0, "ledgermq ", id="version"),
        pytest.param(["-m", "-n", "a:1;b:2"], 0, "namesrvAddr=a:1;b:2  # command line", id="-n"),
        pytest.param(["-pc", "{conf}", "-p"], 0, "grpcServerPort=1  # {conf}:1", id="-pc"),
        pytest.param(["-c", "{conf}", "-m"], 0, "grpcServerPort=1  # {conf}:1", id="-c"),
        pytest.param(["-pm", "CLUSTER", "-p"], 0, "proxyMode=CLUSTER  # command line", id="-pm"),
        pytest.param(["-pm", "local"], 1, "proxyMode is 'local', a broker inside", id="local"),
        pytest.param(["-bc", "x", "-p"], 0, "warning: -bc has no effect", id="-bc"),
        pytest.param(["-x"], 2, "unrecognized arguments: -x", id="unknown"),
        pytest.param(["-c", "/none"], 1, "/none: cannot be read", id="no file"),
    ],
)
def test_options(tmp_path, capsys, words, code, said):
    conf = tmp_path / "rmq-proxy.json"
    conf.write_text('{"grpcServerPort": 1}')

    with pytest.raises(SystemExit) as ended:
        main([word.format(conf=conf) for word in words])

    assert ended.value.code == code
    assert said.format(conf=conf) in "".join(capsys.readouterr())


@pytest.mark.parametrize(
    ("text", "words", "port"),
    [("", [], 8081), ('{"grpcServerPort": 1}', [], 1), ("{", ["-c", os.devnull], 8081)],
    ids=["missing", "present", "another file is named"],
)
def test_reads_the_default_file(tmp_path, monkeypatch, capsys, text, words, port):
    monkeypatch.setenv("ROCKETMQ_HOME", str(tmp_path))
    if text:
        (tmp_path / "conf").mkdir()
        (tmp_path / "conf" / "rmq-proxy.json").write_text(text)
    with pytest.raises(SystemExit):
        main([*words, "-m"])
    assert f"grpcServerPort={port} " in capsys.readouterr().out


@pytest.mark.slow
def test_starts_serves_figures_and_stops(tmp_path):
    port, metrics_port, nobody = free_ports(3)
    conf = tmp_path / "proxy.conf"
    conf.write_text(
        f"grpcServerPort={port}\nbindAddress=127.0.0.1\nmetricsPromExporterPort={metrics_port}\n"
    )
    with subprocess.Popen(
        [sys.executable, "-m", "ledgermq.proxy", "-c", conf, "-n", f"127.0.0.1:{nobody}"],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        env={**os.environ, "ROCKETMQ_LOG_HOME": str(tmp_path)},
    ) as process:
        try:
            line = read_line(process)
            with urllib.request.urlopen(f"http://127.0.0.1:{metrics_port}/metrics") as answer:
                figures = answer.read().decode()
            process.terminate()
            out, err = process.communicate(timeout=20)
        finally:
            process.kill()

    assert line == (
        f"rocketmq-proxy startup successfully, address 127.0.0.1:{port}"
        f" and name server is 127.0.0.1:{nobody}\n"
    )
    assert 'rocketmq_proxy_up{cluster="DefaultCluster",node_type="proxy"' in figures
    assert (process.returncode, out, err) == (0, "", "")
    assert line in (tmp_path / "proxy.log").read_text()


def test_the_start_names_a_missing_library(monkeypatch, capsys):
    monkeypatch.setitem(sys.modules, "lz4.frame", None)
    monkeypatch.setattr("ledgermq.process.program.wait_for_closing_ports", lambda *_: None)
    endpoint = program._Endpoint()
    endpoint.prepare(endpoint.read(None, endpoint.parser.read(["-n", "a:1"])[0]))
    assert "lacks lz4 (pip install 'ledgermq[lz4]')" in capsys.readouterr().err

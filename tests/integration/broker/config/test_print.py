"""Output of a configuration: items, -p, -m, -h, --check, and docs/config.md."""

import os
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from ledgermq.base.config.values import show
from ledgermq.broker import __main__ as main
from ledgermq.broker.config.inert_keys import INERT
from ledgermq.broker.config.load import KEYS, BrokerConfig, load_config, read_config
from tests.support.ports import reserve_port
from tests.unit.broker.config.config_files import GROUP, ROOT, SERVERS, load


def run(capsys: pytest.CaptureFixture[str], *arguments: str) -> tuple[int, list[str], list[str]]:
    """(exit code, lines of stdout, lines of stderr)."""
    with pytest.raises(SystemExit) as ended:
        main.main(arguments)
    shown = capsys.readouterr()
    return ended.value.code, shown.out.splitlines(), shown.err.splitlines()


@pytest.fixture(autouse=True)
def _environment(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    for name in ("NAMESRV_ADDR", "JAVA_OPT", "LEDGERMQ_USER_HOME"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("HOME", str(tmp_path))


def test_items_are_all_keys_sorted(tmp_path: Path) -> None:
    config, _ = load(tmp_path, "slaveReadEnable=true\nzzz=1\nflushDiskType=SYNC_FLUSH")
    items = [f"{name}={text}" for name, text in config.items().items()]
    assert items == sorted(items)
    assert {"slaveReadEnable=true", "zzz=1", "listenPort=10911", "traceOn=true"} <= set(items)
    assert f"dLegerPeers={GROUP['dLegerPeers']}" in items
    assert "storePathCommitLog=" in items


def test_each_item_has_its_source(tmp_path: Path) -> None:
    conf = tmp_path / "b  # x.conf"
    conf.write_text("fileReservedTime = 48\nzzz=1\nbrokerId=3\nslaveTimeout=1\nbrokerName=")
    env = SERVERS | {"LEDGERMQ_USER_HOME": "/u"}
    lines = load_config(conf, {"listenPort": "20911"}, env)[0].lines()
    short = {line.replace(f"{tmp_path}/", "") for line in lines}
    assert {
        "fileReservedTime=48  # b # x.conf:1",
        "zzz=1  # b # x.conf:2",
        "slaveTimeout=1  # b # x.conf:4",
        "listenPort=20911  # command line",
        "namesrvAddr=a:1  # environment NAMESRV_ADDR",
        "storePathRootDir=/u/store  # environment LEDGERMQ_USER_HOME",
        "traceOn=true  # default",
        "tlsTestModeEnable=  # no effect",
        "brokerId=0  # default",  # a master's id, whatever the file says
    } <= short
    assert len({line.partition("=")[0] for line in lines}) == len(lines)


@pytest.mark.parametrize("group", [False, True])
def test_output_is_a_valid_configuration_file(tmp_path: Path, *, group: bool) -> None:
    text = "maxMessageSize=1000\nbrokerName=b # c\nstorePathIndex=/a b/#x\nslaveTimeout=7\n"
    conf = tmp_path / "first.conf"
    conf.write_text(text + "".join(f"{k}={v}\n" for k, v in GROUP.items() if group))
    config, _ = load_config(conf, {}, SERVERS)
    assert config.broker_name == "b # c"
    printed = tmp_path / "printed.conf"
    printed.write_text("".join(f"{line}\n" for line in config.lines()))
    again = read_config(printed, {}, {})
    assert again.problems == []
    assert again.config == config


def test_p_prints_all_keys_and_m_the_important_ones(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    conf = tmp_path / "broker.conf"
    conf.write_text("fileReservedTime=48\nlistenPrt=1\n")
    code, full, complaints = run(capsys, "-c", str(conf), "-n", "a:1;b:1", "-p")
    assert code == 0
    assert f"fileReservedTime=48  # {conf}:1" in full
    assert complaints == [
        f"mqbroker: warning: {conf}:2: unknown key listenPrt is ignored. Did you mean listenPort?"
    ]
    code, some, _ = run(capsys, "-c", str(conf), "-n", "a:1;b:1", "-m")
    assert code == 0
    assert {"namesrvAddr=a:1;b:1  # command line", f"fileReservedTime=48  # {conf}:1"} <= set(some)
    assert set(some) < set(full)
    assert all("=" in line for line in full)


def test_p_needs_no_file_and_no_name_server(capsys: pytest.CaptureFixture[str]) -> None:
    code, lines, complaints = run(capsys, "-p")
    assert (code, complaints) == (0, [])
    assert "brokerRole=ASYNC_MASTER  # default" in lines


def test_p_works_although_a_value_is_unreadable(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    conf = tmp_path / "broker.conf"
    conf.write_text("listenPort=x\nbrokerRole=SLAVE\n")
    code, lines, complaints = run(capsys, "-p", "-c", str(conf))
    assert code == 0
    assert {"listenPort=10911  # default", f"brokerRole=SLAVE  # {conf}:2"} <= set(lines)
    assert len(complaints) == 2


def test_h_has_examples_of_both_kinds_of_broker(capsys: pytest.CaptureFixture[str]) -> None:
    code, lines, _ = run(capsys, "-h")
    text = "\n".join(lines)
    assert code == 0
    for words in (
        "-n localhost:9876  ",
        "-c conf/broker.conf",
        "conf/dledger/broker-n0.conf",
        "conf/2m-noslave/broker-a.properties",
        "mqbroker --check -c",
        "-p | grep",
    ):
        assert words in text
    for word in text.split():
        if word.startswith("conf/"):
            assert (ROOT / word).is_file(), word


# --- --check ----------------------------------------------------------------------------------


def test_check_finds_no_mistakes(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    conf = tmp_path / "broker.conf"
    conf.write_text(f"namesrvAddr=127.0.0.1:9876\nlistenPort={reserve_port(-2, 1)}\n")
    assert run(capsys, "--check", "-c", str(conf)) == (0, [f"{conf}: no mistakes"], [])


def test_check_counts_warnings_separately(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    conf = tmp_path / "broker.conf"
    conf.write_text(f"fileReservedTime=7\nlistenPort={reserve_port(-2, 1)}\nnamesrvAddr=a:1\n")
    code, [warning, summary], _ = run(capsys, "--check", "-c", str(conf))
    assert code == 0
    assert warning.startswith(f"warning: {conf}:1: fileReservedTime counts hours")
    assert summary == f"{conf}: no mistakes, 1 warning"


ACCOUNT = (
    "accounts:\n  - accessKey: booking\n    secretKey: long enough\n    topicPerms:\n      - T="
)


@pytest.mark.parametrize(
    ("text", "words"),
    [
        (f"{ACCOUNT}EVERY\n", "'EVERY' is no permission"),
        ("accounts:\n", "no account and no white address"),
        ("globalWhiteRemoteAddresses:\n  - 10.0.0.1\n", "there is no account"),
        (None, "there is no account"),
        (f"{ACCOUNT}ALL\n", None),
    ],
)
def test_check_fails_if_the_migration_would_create_no_user(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], text: str | None, words: str | None
) -> None:
    conf = tmp_path / "broker.conf"
    conf.write_text(
        f"migrateAuthFromV1Enabled=true\nlistenPort={reserve_port(-2, 1)}\nnamesrvAddr=a:1\n"
    )
    if text:
        (tmp_path / "plain_acl.yml").write_text(text)
    code, lines, _ = run(capsys, "--check", "-c", str(conf))
    assert code == (1 if words else 0)
    assert not words or (lines[0].startswith(f"problem: {conf}:1: ") and words in lines[0])


def test_check_finds_all_mistakes_at_once(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "abort" / "x").mkdir(parents=True)
    conf = tmp_path / "broker.conf"
    conf.write_text(
        f"listenPort=x\nbrokerRole=SLAVE\nnamesrvAddr=a:1\nstorePathRootDir={tmp_path}\n"
        "brokerName=a|b\n"
    )
    code, lines, _ = run(capsys, "--check", "-c", str(conf))
    assert code == 1
    assert [line for line in lines if line.startswith(f"problem: {conf}:1: listenPort is 'x'")]
    assert [line for line in lines if line.startswith(f"problem: {conf}:2: brokerRole is SLAVE")]
    assert [line for line in lines if "abortFile is" in line and line.startswith("problem: ")]
    assert [line for line in lines if line.startswith(f"warning: {conf}:5: brokerName is 'a|b'")]
    assert "mistakes, 1 warning" in lines[-1]


def test_check_of_a_missing_file(capsys: pytest.CaptureFixture[str]) -> None:
    code, lines, [complaint] = run(capsys, "--check", "-c", "no.conf")
    assert (code, lines) == (1, [])
    assert complaint.startswith("mqbroker: no.conf: cannot be read")


def test_ignored_java_options_warn_once(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("JAVA_OPT", "-server -Duser.home=/u -Xmx1g")
    _, lines, complaints = run(capsys, "-p")
    assert "storePathRootDir=/u/store  # environment LEDGERMQ_USER_HOME" in lines
    assert [c for c in complaints if "JAVA_OPT is ignored" in c] == complaints
    assert len(complaints) == 1


@pytest.mark.parametrize(
    "name", [str(p.relative_to(ROOT)) for p in sorted((ROOT / "conf").rglob("broker*.*"))]
)
def test_shipped_files_have_no_mistakes(name: str) -> None:
    """They may contain keys without effect."""
    reading = read_config(ROOT / name, {}, SERVERS)
    assert reading.problems == []
    assert not [w for w in reading.warnings if "has no effect here" not in w]


@pytest.mark.thorough
def test_start_names_the_process_that_has_its_port(tmp_path: Path) -> None:
    port = reserve_port(-2, 1)
    conf = tmp_path / "broker.conf"
    conf.write_text(f"listenPort={port}\n")
    with socket.create_server(("127.0.0.1", port - 2)):
        ended = subprocess.run(
            [sys.executable, "-P", "-m", "ledgermq.broker", "-c", str(conf)],
            env=os.environ | {"PYTHONPATH": str(ROOT)},
            capture_output=True,
            text=True,
            check=False,
        )
    assert ended.returncode == 1
    assert f"{conf}:1: listenPort - 2 (VIP) is {port - 2}, and no process can" in ended.stderr
    assert f" by pid {os.getpid()} (" in ended.stderr
    assert not (tmp_path / "store").exists()


def test_start_fails_on_the_problems_that_check_reports(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "checkpoint" / "x").mkdir(parents=True)
    conf = tmp_path / "broker.conf"
    conf.write_text(f"storePathRootDir={tmp_path}\n")
    code, lines, complaints = run(capsys, "-c", str(conf))
    assert (code, lines) == (1, [])
    assert "storeCheckpoint is" in complaints[0]


# --- docs/config.md and docs/config.zh.md -----------------------------------------------------


def test_show_and_read_are_inverse() -> None:
    for name, k in KEYS.items():
        text = show(getattr(BrokerConfig(), name))
        if text:
            assert show(k.read(text)) == text, name
    assert show((86_400_000, 90_000)) == "1d 90s"


def test_key_names_are_unique() -> None:
    names = [n for k in KEYS.values() for n in (k.name, *k.aliases)] + list(INERT)
    assert len(names) == len(set(names))


@pytest.mark.parametrize("page", ["config.md", "config.zh.md"])
def test_pages_name_all_keys(page: str) -> None:
    text = (ROOT / "docs" / page).read_text()
    for name in [*INERT, *(k.name for k in KEYS.values())]:
        assert f"`{name}`" in text


def test_rows_say_where_a_key_has_an_effect_and_why_it_has_none() -> None:
    page = (ROOT / "docs" / "config.md").read_text()
    assert "| `storePathIndex` | both |" in page
    assert "| `dLegerPeers` | group |" in page
    assert "| `objectStoreBucket` | group |" in page
    assert "| `syncFlushTimeout` | standalone | yes | `5000` ms |" in page
    assert "| there are no commercial statistics | `commercialBaseCount`, `commercialBigC" in page
    assert "| `maxBrokers` | `10000` | yes | Limit on broker addresses" in page
    assert "| the broker has no separate high-speed mode | `highSpeedMode` |" in page
    assert "| standalone: slaves connect to brokerIP1 | `brokerIP2` |" in page
    assert "| `tls.server.need.client.auth` | `none` |" in page

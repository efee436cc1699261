"""The two servers' command lines, as processes."""

import io
import os
import platform
import subprocess
import sys
from pathlib import Path

import pytest

from ledgermq.process.daemon import apply_java_opt, set_output_encoding, tune_malloc

pytestmark = pytest.mark.thorough

ROOT = Path(__file__).resolve().parents[3]
_PAGES_OF_BUFFERS = """
import resource, sys
from ledgermq.process.daemon import tune_malloc
tune_malloc()
def faults():
    return resource.getrusage(resource.RUSAGE_SELF).ru_minflt
before = faults()
for _ in range(int(sys.argv[1])):
    bytes([1]) * int(sys.argv[2])
print(faults() - before)
"""


@pytest.mark.parametrize("program", ["ledgermq.broker", "ledgermq.namesrv"])
def test_reports_an_early_error_once(program: str, tmp_path: Path) -> None:
    done = subprocess.run(
        [sys.executable, "-m", program, "-c", str(tmp_path / "nix.conf")],
        env={**os.environ, "PYTHONPATH": str(ROOT), "ROCKETMQ_LOG_HOME": str(tmp_path)},
        capture_output=True,
        text=True,
        timeout=30,
        check=False,
    )
    assert done.returncode == 1
    assert done.stderr.count("nix.conf") == 1
    assert "Traceback" not in done.stderr


@pytest.mark.parametrize("program", ["ledgermq.broker", "ledgermq.namesrv"])
def test_unknown_option_points_to_the_help(program: str) -> None:
    done = subprocess.run(
        [sys.executable, "-m", program, "--nonsense"],
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        timeout=30,
        check=False,
    )
    assert done.returncode == 2
    assert "Try: mq" in done.stderr


def print_keys(program: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", program, *arguments, "-p"],
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        timeout=30,
        check=True,
    )


@pytest.mark.parametrize("program", ["ledgermq.broker", "ledgermq.namesrv"])
def test_ignores_words_after_the_options_with_a_warning(program: str) -> None:
    done = print_keys(program, "-n", "localhost:9876", "autoCreateTopicEnable=true")

    assert "'autoCreateTopicEnable=true' on the command line has no effect" in done.stderr
    assert "Write it into the file that -c names" in done.stderr


def test_broker_accepts_enable_proxy_with_a_warning() -> None:
    done = print_keys("ledgermq.broker", "-n", "localhost:9876", "--enable-proxy")

    assert "--enable-proxy has no effect: the endpoint for gRPC clients is" in done.stderr
    assert "namesrvAddr=localhost:9876" in done.stdout


def test_accepts_a_long_option_with_one_dash() -> None:
    done = print_keys("ledgermq.broker", "-namesrvAddr", "localhost:9876")

    assert "namesrvAddr=localhost:9876" in done.stdout


@pytest.mark.parametrize(
    ("options", "home", "ignored"),
    [
        pytest.param("", None, None, id="none"),
        pytest.param(" ", None, None, id="blank"),
        pytest.param("-Duser.home=/u", "/u", None, id="home"),
        pytest.param(" -Duser.home=/a b/c ", "/a b/c", None, id="home with a blank"),
        pytest.param("-server -Duser.home=/u -Xmx1g", "/u", "-server -Xmx1g", id="between"),
        pytest.param("-server -Xms256m", None, "-server -Xms256m", id="memory"),
        pytest.param("-Xuser.home=/u", None, "-Xuser.home=/u", id="another option"),
    ],
)
def test_applies_user_home_of_java_opt_and_reports_other_options(
    options: str, home: str | None, ignored: str | None
) -> None:
    env = {"JAVA_OPT": options}
    warnings = apply_java_opt(env)
    assert env == ({"HOME": home, "LEDGERMQ_USER_HOME": home} if home else {})
    assert [w.rpartition(": ")[2] for w in warnings] == ([ignored] if ignored else [])
    assert apply_java_opt(env) == []


@pytest.mark.parametrize("value", ["a:1;b:1", '"a:1;b:1"'])
def test_java_opt_names_the_name_servers(value: str) -> None:
    env = {"JAVA_OPT": f"-Xmx1g -Drocketmq.namesrv.addr={value}", "NAMESRV_ADDR": "c:1"}
    [warning] = apply_java_opt(env)
    assert warning.endswith("read): -Xmx1g")
    assert env == {"NAMESRV_ADDR": "a:1;b:1"}


def test_the_tls_option_of_rocketmqs_guide_is_explained() -> None:
    [warning] = apply_java_opt({"JAVA_OPT": "-Dorg.apache.rocketmq.remoting.ssl.mode=enforcing"})
    assert "write -Dtls.server.mode=enforcing" in warning


def test_tunes_malloc_only_with_glibc() -> None:
    assert tune_malloc() is (platform.libc_ver()[0] == "glibc")


def test_read_buffers_reuse_memory_pages() -> None:
    """Runs in its own process, because the settings cannot be undone."""
    rounds, buffer_bytes = 200, 256 << 10
    done = subprocess.run(
        [sys.executable, "-c", _PAGES_OF_BUFFERS, str(rounds), str(buffer_bytes)],
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        timeout=30,
        check=True,
    )
    assert int(done.stdout) < rounds * buffer_bytes // os.sysconf("SC_PAGESIZE") // 10


@pytest.mark.parametrize("answer", [OSError("no such library"), TypeError("NoneType")])
def test_tune_malloc_returns_false_without_a_c_library(
    monkeypatch: pytest.MonkeyPatch, answer: Exception
) -> None:
    def library(_: object) -> object:
        raise answer

    monkeypatch.setattr("ctypes.CDLL", library)
    assert not tune_malloc()


def test_tune_malloc_returns_false_without_mallopt(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ctypes.CDLL", lambda _: object())
    assert not tune_malloc()


@pytest.mark.parametrize(
    ("encoding", "printed"),
    [
        pytest.param("ascii", "订单".encode(), id="LC_ALL=C"),
        pytest.param("gb18030", "订单".encode("gb18030"), id="a Chinese locale"),
        pytest.param("latin-1", rb"\u8ba2\u5355", id="a Western one"),
    ],
)
def test_prints_chinese_names_in_every_locale(
    monkeypatch: pytest.MonkeyPatch, encoding: str, printed: bytes
) -> None:
    screen = io.BytesIO()
    monkeypatch.setattr(sys, "stdout", io.TextIOWrapper(screen, encoding=encoding))
    set_output_encoding()
    sys.stdout.write("订单")
    sys.stdout.flush()
    assert screen.getvalue() == printed

"""The wheel: ledgermq works beside a user's modules named client.py or broker/ (ADR 1)."""

import os
import re
import subprocess
import sys
import venv
import zipfile
from pathlib import Path

import pytest

from tests.drill import raft_guide
from tests.drill.fast_try import ROOT, FastTry, copy_of_the_tree
from tests.support import wait_until
from tests.test_tidy import PACKAGES

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("wheel")
    pip = [sys.executable, "-m", "pip", "wheel", "--quiet", "--no-deps", "-w", str(folder)]
    # These tests check the packaging; optimizing would take most of their time.
    subprocess.run([*pip, str(ROOT)], check=True, timeout=300, env=os.environ | {"CFLAGS": "-O0"})
    (built,) = folder.glob("ledgermq-*.whl")
    return built


@pytest.fixture(scope="module")
def python(wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A Python with only the wheel and its dependencies."""
    return fresh_python(tmp_path_factory.mktemp("fresh"), str(wheel))


@pytest.fixture(scope="module")
def python_from_git(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A Python that has installed a repository with these files."""
    folder = tmp_path_factory.mktemp("git")
    copy = copy_of_the_tree(folder / "ledgermq")
    own = ["-c", "user.name=t", "-c", "user.email=t@localhost"]
    for words in (["init", "-q"], ["add", "."], [*own, "commit", "-q", "-m", "All"]):
        subprocess.run(["git", *words], cwd=copy, check=True)
    # In pure Python, because another test compiles.
    return fresh_python(folder / "fresh", f"git+file://{copy}", HATCH_BUILD_NO_HOOKS="true")


def fresh_python(folder: Path, source: str, **env: str) -> Path:
    venv.create(folder, with_pip=True)
    own = folder / "bin" / "python"
    install = [str(own), "-m", "pip", "install", "--quiet", "--disable-pip-version-check"]
    subprocess.run([*install, source], check=True, timeout=300, env=os.environ | env)
    return own


@pytest.fixture
def users_folder(tmp_path: Path) -> Path:
    """A program's folder whose modules have the same names as ledgermq's packages."""
    folder = tmp_path / "shop"
    folder.mkdir()
    trap = 'raise SystemExit("the user\'s own file was imported instead of ledgermq")\n'
    for name in ("client.py", "remoting.py"):
        (folder / name).write_text(trap)
    for name in ("admin", "broker", "namesrv", "dledger"):
        (folder / name).mkdir()
        (folder / name / "__init__.py").write_text(trap)
    for name in ("quickstart_producer.py", "quickstart_consumer.py"):
        (folder / name).write_text((ROOT / "examples" / name).read_text())
    return folder


def test_wheel_has_one_top_level_package(wheel: Path) -> None:
    with zipfile.ZipFile(wheel) as archive:
        names = archive.namelist()
    assert {name.split("/")[0].partition("-")[0] for name in names} == {"ledgermq"}
    assert {f"ledgermq/{package}/__init__.py" for package in PACKAGES} <= set(names)
    assert [name for name in names if name.endswith(("LICENSE", "NOTICE"))]


def test_a_zip_file_and_an_sdist_give_the_same_files(wheel: Path, tmp_path: Path) -> None:
    def files(path: Path) -> set[str]:
        with zipfile.ZipFile(path) as archive:
            return {name for name in archive.namelist() if not name.endswith(".so")}

    copy = copy_of_the_tree(tmp_path / "ledgermq")
    for link in [path for path in (copy / "ledgermq").iterdir() if path.is_symlink()]:
        target = link.readlink()
        link.unlink()
        link.write_text(str(target))  # as pip unpacks it
    env = os.environ | {"HATCH_BUILD_NO_HOOKS": "true"}
    subprocess.run(
        [sys.executable, "-m", "uv", "build", "--sdist", "-o", tmp_path, ROOT], check=True
    )
    for number, source in enumerate([copy, *tmp_path.glob("*.tar.gz")]):
        pip = [sys.executable, "-m", "pip", "wheel", "-q", "--no-deps", "-w", str(number)]
        subprocess.run([*pip, str(source)], cwd=tmp_path, env=env, check=True, timeout=300)
    assert [files(built) for built in tmp_path.glob("?/*.whl")] == [files(wheel)] * 2


def test_every_package_is_imported_from_the_wheel(python: Path, users_folder: Path) -> None:
    script = "import ledgermq, ledgermq.client, ledgermq.broker as b; print(b.__file__)"
    shown = subprocess.run(
        [python, "-c", script], cwd=users_folder, capture_output=True, text=True, check=True
    ).stdout
    assert str(python.parent.parent) in shown


@pytest.mark.parametrize(("pure", "mode"), [("", "compiled"), ("1", "pure Python, because")])
def test_installed_broker_uses_compiled_functions_by_default(
    python: Path, tmp_path: Path, pure: str, mode: str
) -> None:
    script = "import ledgermq.broker.app, ledgermq.compiled as c; print(c.describe_mode())"
    env = os.environ | {"LEDGERMQ_PURE": pure}
    shown = subprocess.run(
        [python, "-c", script], cwd=tmp_path, env=env, capture_output=True, text=True, check=True
    ).stdout
    assert shown.startswith(mode)


def test_programs_of_the_raft_guide_survive_a_kill_of_each_node(
    python: Path, users_folder: Path
) -> None:
    raft_guide.check_dictionary(python, users_folder)
    raft_guide.check_one_active(python, users_folder)


@pytest.mark.parametrize("compiler", ["false", "no-such-compiler"])
def test_failed_compilation_builds_a_pure_wheel(compiler: str, tmp_path: Path) -> None:
    pip = [sys.executable, "-m", "pip", "wheel", "-v", "--no-deps", "-w", str(tmp_path), str(ROOT)]
    env = os.environ | {"CC": compiler}
    shown = subprocess.run(pip, env=env, capture_output=True, text=True, timeout=300, check=True)
    assert list(tmp_path.glob("*-py3-none-any.whl"))
    assert "apt-get install gcc python3-dev" in shown.stdout + shown.stderr


@pytest.mark.parametrize("source", ["python", "python_from_git"])
def test_installed_package_runs_a_cluster(
    source: str, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    commands = request.getfixturevalue(source).parent
    cluster = FastTry(tmp_path / "store")
    env = cluster.env | {"PATH": f"{commands}:{os.environ['PATH']}"}

    def run(line: str) -> str:
        done = subprocess.run(
            line, shell=True, cwd=tmp_path, env=env, capture_output=True, text=True, timeout=60,
            check=False,
        )  # fmt: skip
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    try:
        shown = run("ledgermq start")
        [send] = re.findall("Next: (mqadmin sendMessage .*)", shown)
        assert "SEND_OK" in run(send)
        env["NAMESRV_ADDR"] = cluster.namesrv
        assert "BODY: Hello RocketMQ" in run("mqadmin consumeMessage -t TopicTest")
        assert "SEND_OK" in run("python -m ledgermq.examples.quickstart_producer --count 1")
        assert "Stopped: namesrv n0 n1 n2." in run("python -m ledgermq stop")
    finally:
        cluster.kill_rest()
    check = "ledgermq conf mine && mqbroker --check -c mine/single/broker.conf || true"
    assert "mine/single/broker.conf: " in run(check)


def test_demo_loses_nothing(python: Path, tmp_path: Path) -> None:
    shown = subprocess.run(
        [python.parent / "ledgermq", "demo"], cwd=tmp_path, capture_output=True, text=True,
        timeout=60, check=True, env=os.environ | {"TMPDIR": str(tmp_path)},
    ).stdout  # fmt: skip
    assert re.search(r"^Killed the leader, n\d, with kill -9\.$", shown, re.MULTILINE), shown
    assert "Nothing is lost" in shown
    assert ("runs in pure Python" in shown) != any(
        python.parents[1].rglob("ledgermq/compiled/_sends*.so")
    )
    assert list(tmp_path.iterdir()) == []


def test_quickstarts_run_beside_modules_of_the_same_names(
    fast_try: FastTry, python: Path, users_folder: Path
) -> None:
    fast_try("start")
    env = os.environ | {"NAMESRV_ADDR": fast_try.namesrv}
    sent = subprocess.run(
        [python, "quickstart_producer.py"], cwd=users_folder, env=env, capture_output=True,
        text=True, timeout=120, check=False,
    )  # fmt: skip
    assert sent.returncode == 0, sent.stdout + sent.stderr
    assert len(re.findall(r"SEND_OK", sent.stdout)) == 1000
    out = users_folder / "consumed"
    with out.open("w") as file:
        consumer = subprocess.Popen(
            [python, "-u", "quickstart_consumer.py"], cwd=users_folder, env=env, stdout=file,
            stderr=subprocess.STDOUT,
        )  # fmt: skip
    try:
        wait_until(
            lambda: out.read_text().count("TopicTest") >= 1000,
            timeout_s=60,
            what="1,000 messages printed",
        )
    finally:
        consumer.kill()
        consumer.wait()

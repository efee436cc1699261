"""bin/python-env.sh: choice of the Python, installation and its lock."""

import os
import re
import shutil
import subprocess
import tomllib
from pathlib import Path

import pytest

from tests.mutants.tree import LINKED
from tests.unit.shell import sh

FIND = 'if find_python; then echo "took $base_python"; else fail_no_python; fi'
USABLE = "exit 0"
SHIM = 'echo "pyenv: command not found" >&2; exit 127'
TOO_OLD = "exit 4"
PAUSING = "exit 6"
NO_ENSUREPIP = "echo python3.14; exit 5"


@pytest.fixture
def tools(tmp_path: Path) -> Path:
    return sh.tools_folder(tmp_path / "tools")


@pytest.mark.parametrize(
    ("pythons", "taken"),
    [
        pytest.param({"python3": USABLE}, "python3", id="the plain name"),
        pytest.param(
            {"python3.15": USABLE, "python3.14": USABLE}, "python3.14", id="the one with lz4 first"
        ),
        pytest.param(
            {"python3.14": SHIM, "python3.15": USABLE},
            "python3.15",
            id="a shim that does not run is passed over",
        ),
        pytest.param({"python3.14": NO_ENSUREPIP, "python3": USABLE}, "python3", id="no ensurepip"),
        pytest.param({"python3.14": TOO_OLD, "python3": USABLE}, "python3", id="too old inside"),
        pytest.param(
            {"python3.14": PAUSING, "python3.15": USABLE}, "python3.14", id="lz4 before pauses"
        ),
        pytest.param({"python3": PAUSING}, "python3", id="only one that pauses"),
    ],
)
def test_uses_the_first_working_python(tools: Path, pythons: dict[str, str], taken: str) -> None:
    for name, text in pythons.items():
        sh.program(tools / name, text)
    assert sh.call(FIND, PATH=tools).stdout == f"took {taken}\n"


@pytest.mark.parametrize(
    ("variable", "below"),
    [
        ("HOME", ".local/share/uv/python"),
        ("XDG_DATA_HOME", "uv/python"),
        ("UV_PYTHON_INSTALL_DIR", ""),
    ],
)
def test_finds_a_python_that_only_uv_knows(
    tools: Path, tmp_path: Path, variable: str, below: str
) -> None:
    def install(version: str, text: str) -> Path:
        folder = tmp_path / "my data" / below / f"cpython-{version}-linux-x86_64-gnu"
        return sh.program(folder / "bin" / "python3", text)

    def taken() -> str:
        return sh.call(FIND, PATH=tools, **{variable: tmp_path / "my data"}).stdout

    sh.program(tools / "python3", TOO_OLD)
    install("3.13.9", TOO_OLD)
    install("3.14.1+freethreaded", USABLE)
    newest = install("3.15.0", USABLE)
    assert taken() == f"took {newest}\n"
    sh.program(tools / "python3.15", USABLE)
    with_lz4 = install("3.14.8", USABLE)
    assert taken() == f"took {with_lz4}\n"
    sh.program(tools / "python3.14", PAUSING)
    install("3.14.2", PAUSING)
    assert taken() == f"took {with_lz4}\n"


def test_creates_the_environment_with_the_target_of_a_link(tools: Path, tmp_path: Path) -> None:
    real = sh.program(tmp_path / "cpython" / "bin" / "python3.14", 'echo "$0 $2 $3"')
    (tools / "python3.14").symlink_to(real)
    result = sh.call("add_pip() { :; }; make_venv", PATH=tools, LEDGERMQ_VENV=tmp_path / "venv")
    assert result.stdout == f"{real.resolve()} -m venv\n"


@pytest.mark.parametrize("text", [USABLE, PAUSING])
def test_prefers_the_python_of_the_environment_variable(
    tools: Path, tmp_path: Path, text: str
) -> None:
    sh.program(tools / "python3.14", USABLE)
    mine = sh.program(tmp_path / "my pythons" / "python3.14", text)
    assert sh.call(FIND, PATH=tools, PYTHON=mine).stdout == f"took {mine}\n"


@pytest.mark.parametrize(
    ("text", "reason"),
    [(SHIM, "does not run"), (TOO_OLD, "is older than 3.14"), (NO_ENSUREPIP, "has no ensurepip")],
)
def test_reports_an_unusable_python_of_the_environment_variable(
    tools: Path, tmp_path: Path, text: str, reason: str
) -> None:
    sh.program(tools / "python3", USABLE)
    mine = sh.program(tmp_path / "mine", text)
    result = sh.call(FIND, PATH=tools, PYTHON=mine)
    assert result.stdout == "took python3\n"
    assert f"PYTHON={mine} {reason}" in result.stderr


def test_prints_install_commands_without_a_python(tools: Path) -> None:
    sh.program(tools / "python3.14", SHIM)
    result = sh.call(FIND, PATH=tools)
    assert result.returncode == 3
    for line in ("uv python install 3.14", "Ubuntu 26.04", "dnf install", "brew install"):
        assert line in result.stderr


def test_names_the_missing_package_without_ensurepip(tools: Path) -> None:
    sh.program(tools / "python3", NO_ENSUREPIP)
    result = sh.call(FIND, PATH=tools)
    assert result.returncode == 3
    assert "apt-get install python3.14-venv" in result.stderr


# --- installation -------------------------------------------------------------------------------


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    """A small tree with the project's folders, in a path with a space and Chinese characters."""
    root = tmp_path / "my 检出"
    (root / "ledgermq").mkdir(parents=True)
    (root / "ledgermq" / "__init__.py").touch()
    (root / "pyproject.toml").write_text("[project]\n")
    (root / "hatch_build.py").write_text("")
    (root / "tests").mkdir()
    for name in ("constraints.txt", "constraints-ci.txt", "constraints-unit.txt"):
        (root / "tests" / name).write_text("pytest==8.2.0\n")
    for name in LINKED:
        (root / name).mkdir()
        (root / name / "a.py").write_text("x = 1\n")
        (root / "ledgermq" / name).symlink_to(f"../{name}")
    return root


@pytest.fixture
def fake_venv(checkout: Path) -> Path:
    """A virtual environment whose Python only records its arguments."""
    venv = checkout / ".venv"
    sh.program(venv / "bin" / "python", f'echo "$@" >>"{venv}/asked"')
    return venv


def asked(venv: Path) -> list[str]:
    return (venv / "asked").read_text().splitlines() if (venv / "asked").exists() else []


def installs(venv: Path) -> list[str]:
    return [line.split()[-1].split("/")[-1] for line in asked(venv) if " install " in line]


PLAIN = ["dependencies.txt", "*.whl"]
NEW_PIP = "pip>=25.1"
ONLY_TEST_TOOLS = [NEW_PIP, "constraints.txt"]
WITH_TEST_TOOLS = [*ONLY_TEST_TOOLS, "*.whl"]


def test_does_not_reinstall_unchanged_sources(checkout: Path, fake_venv: Path) -> None:
    for _ in range(2):
        assert sh.call("ensure_venv", root=checkout).returncode == 0
    assert installs(fake_venv) == PLAIN
    assert not (checkout / ".venv.lock").exists()


@pytest.mark.parametrize("words", ["stop", "status --json", "heal"])
def test_a_command_that_starts_nothing_uses_an_outdated_installation(
    checkout: Path, fake_venv: Path, words: str
) -> None:
    (fake_venv / "lib/python3.14/site-packages/ledgermq/local").mkdir(parents=True)
    shutil.copytree(sh.ROOT / "bin", checkout / "bin")
    script = shutil.copy(sh.ROOT / "fast-try.sh", checkout)
    assert sh.run(script, *words.split(), STORE_ROOT=checkout / "store").returncode == 0
    assert installs(fake_venv) == []
    assert asked(fake_venv)[-1] == f"-P -m ledgermq {words}"


def test_reinstalls_after_a_change_with_an_old_date(checkout: Path, fake_venv: Path) -> None:
    sh.call("ensure_venv", root=checkout)
    changed = checkout / "broker" / "a.py"
    changed.write_text("x = 2\n")
    os.utime(changed, (1_000_000, 1_000_000))
    sh.call("ensure_venv", root=checkout)
    assert installs(fake_venv) == PLAIN * 2


def test_ignores_bytecode(checkout: Path, fake_venv: Path) -> None:
    sh.call("ensure_venv", root=checkout)
    (checkout / "broker" / "__pycache__").mkdir()
    (checkout / "broker" / "__pycache__" / "a.pyc").touch()
    sh.call("ensure_venv", root=checkout)
    assert installs(fake_venv) == PLAIN


def test_keeps_the_test_packages_after_a_change(checkout: Path, fake_venv: Path) -> None:
    sh.call("ensure_venv test", root=checkout)
    sh.call("ensure_venv", root=checkout)
    assert installs(fake_venv) == WITH_TEST_TOOLS
    (checkout / "broker" / "b.py").touch()
    sh.call("ensure_venv", root=checkout)
    assert installs(fake_venv) == WITH_TEST_TOOLS * 2


def test_pins_only_the_test_packages_and_follows_their_lock_file(checkout, fake_venv) -> None:
    sh.call("ensure_venv; ensure_venv test", root=checkout)
    (checkout / "tests" / "constraints.txt").write_text("pytest==8.3.0\n")
    sh.call("ensure_venv test", root=checkout)
    assert installs(fake_venv) == [*PLAIN, *ONLY_TEST_TOOLS, *WITH_TEST_TOOLS]


def test_adds_test_packages_and_never_drops_them(checkout: Path, fake_venv: Path) -> None:
    extras = "test-unit", "test-ci", "test-unit", "test", "test-ci", "test-unit"
    sh.call("; ".join(f"ensure_venv {extra}" for extra in extras), root=checkout)
    (checkout / "broker" / "b.py").touch()
    sh.call("ensure_venv test-unit", root=checkout)
    first = [NEW_PIP, "constraints-unit.txt", "*.whl", NEW_PIP, "constraints-ci.txt"]
    assert installs(fake_venv) == [*first, *ONLY_TEST_TOOLS, *WITH_TEST_TOOLS]


@pytest.mark.parametrize(
    ("file", "extras"),
    [
        ("constraints-unit", ["test-unit"]),
        ("constraints-ci", ["test-unit", "test-ci"]),
        ("constraints", ["test-unit", "test-ci", "test"]),
    ],
)
def test_lock_file_has_every_package_that_the_tests_need(file: str, extras: list[str]) -> None:
    def names(lines: list[str]) -> set[str]:
        return {re.split(r"[^\w-]", line)[0].lower() for line in lines}

    project = tomllib.loads((sh.ROOT / "pyproject.toml").read_text())["project"]
    optional = [line for extra in extras for line in project["optional-dependencies"][extra]]
    needed = names(project["dependencies"] + optional) - {"ledgermq"}
    locked = names((sh.ROOT / "tests" / f"{file}.txt").read_text().splitlines())
    assert not needed - locked, "run ./test.sh lock"


@pytest.mark.parametrize("step", ["--requirement", "--wheel-dir", "--force-reinstall"])
def test_installation_with_the_test_tools_fails_with_any_step(checkout: Path, step: str) -> None:
    sh.program(checkout / ".venv" / "bin" / "python", f'case "$*" in *{step}*) exit 1 ;; esac')
    assert sh.call("ensure_venv test", root=checkout).returncode == 3


def log_builds(venv: Path, fails: bool = False) -> None:
    """Make the fake Python also record which build each installation requests."""
    log = f'echo "$@ no_hooks=$HATCH_BUILD_NO_HOOKS" >>"{venv}/asked"'
    end = 'case "$*" in *install*) exit 1 ;; esac' if fails else ""
    sh.program(venv / "bin" / "python", f"{log}\n{end}")


def builds(venv: Path) -> list[str]:
    return [line.split()[-1] for line in asked(venv) if " . " in line]


def test_keeps_the_choice_of_pure_python(checkout: Path, fake_venv: Path) -> None:
    log_builds(fake_venv)
    for _ in range(2):
        sh.call("LEDGERMQ_COMPILE=0; ensure_venv", root=checkout)
        sh.call("ensure_venv", root=checkout)
    (checkout / "broker" / "b.py").touch()
    sh.call("ensure_venv test", root=checkout)
    sh.call("LEDGERMQ_COMPILE=1; ensure_venv", root=checkout)
    assert builds(fake_venv) == ["no_hooks=true", "no_hooks=true", "no_hooks="]


def test_rebuilds_a_pure_fallback_once_there_is_a_compiler(checkout: Path, fake_venv: Path) -> None:
    first = sh.call("ensure_venv", root=checkout)
    assert first.stderr.splitlines()[-1].startswith("Installed in pure Python.")
    assert "apt-get install gcc" in first.stderr
    for compiler, installations in (("false", 1), ("true", 2)):
        sh.call("LEDGERMQ_COMPILE=1; ensure_venv", root=checkout, CC=compiler)
        assert installs(fake_venv) == PLAIN * installations


def test_compiled_installation_prints_no_hint(checkout: Path, fake_venv: Path) -> None:
    built = fake_venv / "lib" / "python3.14" / "site-packages" / "ledgermq" / "compiled" / "_a.so"
    built.parent.mkdir(parents=True)
    built.touch()
    assert "pure Python" not in sh.call("ensure_venv", root=checkout).stderr
    sh.call("LEDGERMQ_COMPILE=1; ensure_venv", root=checkout)
    assert installs(fake_venv) == PLAIN


def test_keeps_the_requested_options_after_a_failure(checkout: Path, fake_venv: Path) -> None:
    log_builds(fake_venv, fails=True)
    assert sh.call("LEDGERMQ_COMPILE=0; ensure_venv test", root=checkout).returncode == 3
    log_builds(fake_venv)
    assert sh.call("ensure_venv", root=checkout).returncode == 0
    assert builds(fake_venv) == ["no_hooks=true"] * 2
    assert sum("--requirement" in line for line in asked(fake_venv)) == 2


def test_retries_a_failed_installation(checkout: Path) -> None:
    sh.program(checkout / ".venv" / "bin" / "python", 'case "$*" in *install*) exit 1 ;; esac')
    for _ in range(2):
        result = sh.call("ensure_venv", root=checkout)
        assert result.returncode == 3
        assert "PIP_INDEX_URL" in result.stderr
    assert not (checkout / ".venv.lock").exists()


@pytest.mark.parametrize("changes_a_package", [False, True])
def test_a_failed_extra_keeps_an_unchanged_installation(
    checkout: Path, fake_venv: Path, changes_a_package: bool
) -> None:
    sh.call("ensure_venv", root=checkout)
    upgraded = fake_venv / "lib" / "python3.14" / "site-packages" / "click-9.dist-info"
    change = f'mkdir -p "{upgraded}"' if changes_a_package else ":"
    sh.program(fake_venv / "bin" / "python", f'case "$*" in *install*) {change}; exit 1 ;; esac')
    assert sh.call("ensure_venv chaos", root=checkout).returncode == 3
    assert sh.call("ensure_venv", root=checkout).returncode == (3 if changes_a_package else 0)
    assert sh.call("ensure_venv chaos", root=checkout).returncode == 3


def test_refuses_a_copy_without_symbolic_links(checkout: Path) -> None:
    (checkout / "ledgermq" / "broker").unlink()
    (checkout / "ledgermq" / "broker").write_text("../broker")
    result = sh.call("ensure_venv", root=checkout)
    assert result.returncode == 1
    assert "lost its symbolic links" in result.stderr


def test_accepts_a_relative_environment_folder(checkout: Path, tmp_path: Path) -> None:
    """pip runs in the checkout, which is another folder."""
    sh.program(tmp_path / "my venv" / "bin" / "python", USABLE)
    result = sh.call("ensure_venv", root=checkout, cwd=tmp_path, LEDGERMQ_VENV="my venv")
    assert result.returncode == 0, result.stderr


def test_refuses_a_folder_with_other_files(checkout: Path, tmp_path: Path) -> None:
    mine = tmp_path / "mine"
    mine.mkdir()
    (mine / "diary.txt").write_text("dear diary")
    result = sh.call("ensure_venv", root=checkout, LEDGERMQ_VENV=mine)
    assert result.returncode == 1
    assert (mine / "diary.txt").read_text() == "dear diary"


@pytest.mark.parametrize(
    ("package", "is_theirs"),
    [("flask-3.1.0", True), ("pip-24.0", False)],
    ids=["somebody's packages", "an installation that was cut off"],
)
def test_replaces_an_environment_without_pip_only_if_unused(
    checkout: Path, tmp_path: Path, package: str, is_theirs: bool
) -> None:
    """`uv venv` creates such an environment at the default path."""
    venv = checkout / ".venv"
    sh.program(venv / "bin" / "python", 'case "$*" in *pip*) exit 1 ;; esac')
    (venv / "pyvenv.cfg").write_text("home = /usr/bin\n")
    theirs = venv / "lib" / "python3.14" / "site-packages" / f"{package}.dist-info"
    theirs.mkdir(parents=True)
    clears = sh.program(
        tmp_path / "python", f'case "$*" in *--clear*) rm -r "{venv}/lib" ;; esac\n{USABLE}'
    )
    result = sh.call("ensure_venv", root=checkout, PYTHON=clears)
    assert theirs.exists() == is_theirs
    assert ("did not install" in result.stderr) == is_theirs


# --- the lock -----------------------------------------------------------------------------------


def test_takes_over_the_lock_of_an_ended_process(tmp_path: Path) -> None:
    lock = tmp_path / "lock"
    gone = subprocess.Popen(["true"])
    gone.wait()
    lock.mkdir()
    (lock / "pid").write_text(f"{gone.pid}\n")
    result = sh.call(f'take_lock "{lock}"; echo taken')
    assert result.stdout == "taken\n"


def test_takes_over_a_lock_with_its_own_pid(tmp_path: Path) -> None:
    """A restarted container assigns the same pids again."""
    lock = tmp_path / "lock"
    lock.mkdir()
    ours = f'echo $$ >"{lock}/pid"; uname -n >"{lock}/host"'
    result = sh.call(f'LOCK_WAIT_S=1; {ours}; take_lock "{lock}"; echo taken')
    assert result.stdout == "taken\n"


def test_waits_for_the_lock_of_a_running_process(tmp_path: Path) -> None:
    lock = tmp_path / "lock"
    lock.mkdir()
    (lock / "pid").write_text(f"{os.getpid()}\n")
    result = sh.call(f'LOCK_WAIT_S=1; take_lock "{lock}"; echo taken')
    assert result.returncode == 1
    assert f"Process {os.getpid()} has held {lock}" in result.stderr
    assert (lock / "pid").read_text() == f"{os.getpid()}\n"

"""The layout that no other tool checks: package links, import names, folders of one machine."""

import ast
import graphlib
import itertools
import re
import subprocess
from pathlib import Path

from tests.mutants.tree import LINKED

ROOT = Path(__file__).resolve().parent.parent
PACKAGES = sorted(p.parent.name for p in ROOT.glob("ledgermq/*/__init__.py"))
# Folders that exist on the machine of the author, and nowhere else; home/rocketmq is in the image.
FOREIGN_PATHS = re.compile(r"(?<![\w.$}])/(work|root|home/(?!rocketmq/|you/)\w+|Users/\w+)/")
# In a worktree `.git` is a file with the path of the checkout.
UNCHECKED = {"test_tidy.py", ".coverage", ".git"}
TEXT_SUFFIXES = {"", ".py", ".sh", ".md", ".toml", ".conf", ".properties", ".xml", ".txt", ".java"}


def source_files() -> list[Path]:
    folders = [(ROOT / "ledgermq" / name).resolve() for name in PACKAGES]
    return sorted(itertools.chain(*(f.rglob("*.py") for f in folders)))


def shown(path: Path) -> str:
    return str(path.relative_to(ROOT))


def test_packages_are_imported_by_their_full_name() -> None:
    own = set(PACKAGES) - {"django"}  # the app is named after the library that it imports
    flat = re.compile(rf"^\s*(from|import) ({'|'.join(own)})\b", re.MULTILINE)
    others = itertools.chain(
        *((ROOT / top).rglob("*.py") for top in ("bench", "tests", "examples"))
    )
    wrong = [shown(p) for p in (*source_files(), *others) if flat.search(p.read_text())]
    assert not wrong, "write ledgermq.remoting, not remoting: that name may be a user's file"


def test_relative_imports_stay_in_their_top_level_folder() -> None:
    wrong = [
        f"{shown(path)}:{node.lineno}"
        for path in source_files()
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.ImportFrom)
        and node.level > shown(path).removeprefix("ledgermq/").count("/")
    ]
    assert not wrong


def test_links_are_relative_and_the_package_is_typed() -> None:
    assert {"broker", "client", "conf", "dledger", "namesrv"} <= set(LINKED)
    for name in LINKED:
        assert str((ROOT / "ledgermq" / name).readlink()) == f"../{name}"
    assert (ROOT / "ledgermq" / "py.typed").is_file()


def test_every_folder_of_modules_is_a_package() -> None:
    folders = {p.parent for p in source_files()}
    assert not [shown(f) for f in folders if not (f / "__init__.py").is_file()]


def test_no_file_names_a_folder_of_its_authors_machine() -> None:
    tops = ("ledgermq", *LINKED, "bench", "docgen", "bin", "docs", "tests", ".ci")
    below = itertools.chain(*((ROOT / top).rglob("*") for top in tops))
    found = [
        f"{shown(path)}:{number}"
        for path in itertools.chain(ROOT.glob("*"), below)
        if path.is_file() and path.suffix in TEXT_SUFFIXES and path.name not in UNCHECKED
        if not {"__pycache__", "target"} & set(path.parts)
        for number, line in enumerate(path.read_text(errors="replace").splitlines(), 1)
        if FOREIGN_PATHS.search(line)
    ]
    assert not found


def test_no_modules_import_each_other() -> None:
    """The package itself is left out: it imports its public names on their first use."""
    import grimp  # only ./test.sh check installs it, and a unit test imports this module

    graph = grimp.build_graph("ledgermq", cache_dir=None)
    imports = {m: graph.find_modules_directly_imported_by(m) for m in graph.modules - {"ledgermq"}}
    graphlib.TopologicalSorter(imports).prepare()


def test_tasks_are_started_by_one_function() -> None:
    start = re.compile(
        r"\.create_task\b|\basyncio\.Task(\[[^\n=]*\])?\(|\bfrom asyncio\b.*\bTask\b"
    )
    found = {shown(path) for path in source_files() if start.search(path.read_text())}
    others = {path for path in found if not path.startswith("examples/")}
    assert others == {"ledgermq/base/tasks.py"}, "use ledgermq.base.tasks.start_task"


def test_the_help_of_the_test_script_lists_every_command() -> None:
    patterns = re.findall(r"(?m)^([a-z][a-z |-]*)\)", (ROOT / "test.sh").read_text())
    usage = subprocess.check_output([ROOT / "test.sh", "help"], text=True)
    listed = ", ".join(re.findall(r"(?m)^  ([a-z-]+(?:, [a-z-]+)*)", usage)).split(", ")
    assert {*listed, "-h", "--help"} == {*" | ".join(patterns).split(" | ")}

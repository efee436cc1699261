"""Pages and comments name what exists; pages in two languages have the same commands."""

import itertools
import re
from pathlib import Path

import pytest

from ledgermq.broker.config.inert_keys import INERT
from ledgermq.broker.config.load import KEYS
from ledgermq.remoting.bodies import route

from .blocks import Block, blocks_of, outputs_of

ROOT = Path(__file__).resolve().parents[3]
PAGES = sorted([*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md")])
# A file or folder as texts name it, between backquotes.
NAMED = re.compile(
    r"`((?:docs|conf|bin|tests|examples|broker|client|dledger|remoting|namesrv|proxy|admin|local|store)"
    r"/[\w./*-]*|[\w-]+\.(?:sh|md|toml))`"
)
# How comments cite: a page or an ADR by its path, and a section by its number or title behind it.
CITED_PAGE = re.compile(r"\bdocs/[\w/-]+(?:\.md)?")
CITED_SECTION = re.compile(r"([\w/-]+\.md)(?:\s\u00a7(\d+(?:\.\d+)?)|, \"([\w ]+)\")")
# How the product names a page: with or without docs/, and with an anchor or the title of a section.
ADDRESS = re.compile(r"(?<![\w/.-])([\w/-]+\.md)(?:#([\w-]+)|, \\?\"(\w[\w `=.,-]*)\\?\")?")
MODULE = re.compile(r"`([\w/]+\.(?:py|pyx|pxd))`")
CONTRIBUTOR_PAGES = {"architecture", "extending", "formats", "glossary", "testing"}
# A test as pages name it.
TEST = re.compile(r"`(tests/[\w/]+\.py)::(\w+)`")
# Files that a user or a run makes.
MADE_LATER = {"config/*.json"}
# Fields of requests and routes, and subcommands of mqadmin, that look like keys.
WIRE_NAMES = {"brokerOffset", "storeHost", "brokerStatus", "brokerConsumeStats"}
WIRE_NAMES |= {route.HEARD, route.REACHED_AT, route.TERMS, route.LEADERS, route.PERIODS}
WIRE_NAMES |= {route.DROPPED_ENTRIES, route.DROPS}


def page_id(page: Path) -> str:
    return str(page.relative_to(ROOT))


def anchor_of(title: str) -> str:
    return re.sub(r"[^\w -]", "", title.lower()).replace(" ", "-")


def anchors(page: Path) -> set[str]:
    return set(map(anchor_of, re.findall(r"^#+ (.*)", page.read_text(), re.MULTILINE)))


@pytest.mark.parametrize("page", PAGES, ids=page_id)
def test_links_files_and_keys_exist(page: Path) -> None:
    text = page.read_text()
    broken = []
    for link in re.findall(r"\]\(([^)]+)\)", text):
        path, _, anchor = link.partition("#")
        target = page.parent / path if path else page
        if "://" not in link and not (
            target.exists() and (not anchor or anchor in anchors(target))
        ):
            broken.append(link)
    places = [ROOT, ROOT / "bin", ROOT / "docs", ROOT / "broker", ROOT / "dledger"]
    broken += [
        name
        for name in set(NAMED.findall(text)) - MADE_LATER
        if not any(list(place.glob(name.rstrip("/"))) for place in places)
    ]
    broken += [
        f"{file}::{name}"
        for file, name in TEST.findall(text)
        if not (ROOT / file).exists() or f"def {name}(" not in (ROOT / file).read_text()
    ]
    keys = {k.name for k in KEYS.values()} | set(INERT) | WIRE_NAMES
    named_keys = re.findall(
        r"`((?:dLeger|store|flush|mappedFile|broker|offsetFlush|auto)\w*[A-Z]\w*)`", text
    )
    broken += [key for key in named_keys if key not in keys]
    assert not broken


@pytest.mark.parametrize("page", PAGES, ids=page_id)
def test_rows_of_a_table_have_as_many_cells_as_its_head(page: Path) -> None:
    text = re.sub(r"(?ms)^```.*?^```", "", page.read_text())
    wrong = []
    for table in re.findall(r"(?m)(?:^\|.*\n)+", text):
        counts = [len(re.findall(r"(?<!\\)\|", row)) for row in table.splitlines()]
        wrong += [
            row for row, count in zip(table.splitlines(), counts, strict=True) if count != counts[0]
        ]
    assert not wrong


def has_section(page: str, number: str, title: str) -> bool:
    heading = rf"{number}\.? " if number else f"{title}$"
    file = ROOT / page
    return file.is_file() and bool(re.search(rf"(?m)^#+ {heading}", file.read_text()))


def source_files() -> list[Path]:
    """All sources and tests; `rglob` does not follow the links in ledgermq/."""
    packages = (p.parent.rglob("*") for p in ROOT.glob("*/__init__.py"))
    files = itertools.chain(*packages, ROOT.glob("bin/*"))
    return [file for file in files if file.suffix in {".py", ".pyx", ".pxd", ".sh"}]


def test_comments_cite_pages_and_sections_that_exist() -> None:
    wrong = []
    for file in source_files():
        text = file.read_text()
        cited = [p for p in CITED_PAGE.findall(text) if not any(ROOT.glob(f"{p}*"))]
        cited += [" ".join(c) for c in CITED_SECTION.findall(text) if not has_section(*c)]
        wrong += [f"{page_id(file)}: {what}" for what in cited]
    assert not wrong, "write a page, and the number or title of a section that is there"


def wrong_addresses(text: str) -> list[str]:
    def is_valid(path: str, anchor: str | None, title: str | None) -> bool:
        section = anchor or (title and anchor_of(title))
        pages = (folder / path for folder in (ROOT, ROOT / "docs"))
        return any(page.is_file() and (not section or section in anchors(page)) for page in pages)

    return [found[0] for found in ADDRESS.finditer(text) if not is_valid(*found.groups())]


def test_the_product_names_pages_and_sections_that_exist() -> None:
    """This covers errors, help texts, the dashboard, and the files that users copy and edit."""
    tops = "ledgermq", "broker", "client", "dledger", "namesrv", "bin", "conf", "deploy", "examples"
    files = (file for top in tops for file in (ROOT / top).rglob("*") if file.is_file())
    contents = {f: f.read_bytes() for f in files if f.suffix not in {".pyc", ".so", ".c", ".js"}}
    wrong = [
        f"{page_id(file)}: {address}"
        for file, content in contents.items()
        for line in (content.splitlines() if b".md" in content else ())
        if b".md" in line
        for address in wrong_addresses(line.decode())
    ]
    assert not wrong


@pytest.mark.parametrize(
    ("valid", "wrong"),
    [
        ("docs/{}.md", "reference/{}.md"),
        ("{}.md#stuck-keys", "{}.md#stuck"),
        ('{}.md, "Stuck keys"', '{}.md, "Stuck"'),
    ],
)
def test_a_wrong_address_is_found(valid: str, wrong: str) -> None:
    valid, wrong = valid.format("keys"), wrong.format("keys")
    assert wrong_addresses(f"See {valid}, or {wrong}.") == [wrong]


def test_comments_and_internal_pages_name_modules_that_exist() -> None:
    """A name may omit leading folders, as in `send/batcher.py`."""
    sources = source_files()
    paths = [file.relative_to(ROOT).parts for file in (*sources, *ROOT.glob("*.py"))]
    known = {"/".join(parts[n:]) for parts in paths for n in range(len(parts))}
    pages = [p for p in PAGES if p.parent.name == "adr" or p.stem in CONTRIBUTOR_PAGES]
    wrong = [
        f"{page_id(file)}: {name}"
        for file in (*sources, *pages)
        for name in MODULE.findall(file.read_text())
        if name not in known
    ]
    assert not wrong


def outline(page: Path) -> list[str]:
    """The beginnings of headings and of the rows of tables, in their order."""
    text = re.sub(r"(?ms)^```.*?^```", "", page.read_text())
    return re.findall(r"(?m)^(?:#+ |\|)", text)


TRANSLATED = [(p, p.with_name(p.name.replace(".zh", ""))) for p in PAGES if ".zh" in p.suffixes]


@pytest.mark.parametrize(("page", "english"), TRANSLATED, ids=lambda p: p.name)
def test_both_languages_have_the_same_outline_and_commands(page: Path, english: Path) -> None:
    def without_comments(block: Block) -> tuple[str, str]:
        return block.language, re.sub(r"(?m)^ *#.*\n|  +# .*", "", block.text)

    ours = [without_comments(b) for b in blocks_of(english)]
    assert [without_comments(b) for b in blocks_of(page)] == ours
    assert outline(page) == outline(english)


# tests/drill/test_guides.py and test_own_programs.py run the English pages.
SHOP_GUIDES = ["python", "concepts", "keys", "leases", "chaos", "transactions"]


@pytest.mark.parametrize("name", SHOP_GUIDES)
def test_both_languages_have_the_same_outputs(name: str) -> None:
    english, chinese = (outputs_of(ROOT / "docs" / f"{name}{end}") for end in (".md", ".zh.md"))
    assert list(chinese.values()) == list(english.values())


@pytest.mark.parametrize("name", SHOP_GUIDES)
def test_programs_fit_the_page_without_scrolling(name: str) -> None:
    blocks = blocks_of(ROOT / "docs" / f"{name}.md")
    assert not [line for block in blocks for line in block.text.splitlines() if len(line) >= 80]

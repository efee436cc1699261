"""Builds the site with Zensical, once for each language; it also works from the disk, offline."""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

import yaml

from .reference import HERE, ROOT

_DOCS = ROOT / "docs"
# Pages at the top of the repository -> their names in the site.
_TOP = {
    "README.md": "index.md",
    "CHANGELOG.md": "changelog.md",
    "CONTRIBUTING.md": "contributing.md",
    "SECURITY.md": "security-policy.md",
    "LICENSE": "LICENSE.txt",
    "NOTICE": "NOTICE.txt",
}
# Pages for contributors, whose many hits would hide the guides.
_NOT_SEARCHED = re.compile(
    r"adr/|internals/(architecture|extending|glossary|testing|performance|formats)"
    r"|reference/archive-format"
)
_LINK = re.compile(r"(?<=\]\()(?!\w+:|#)([^)#\s]+)")
# Links to the notes on RocketMQ, which the site omits; only their text stays.
_UPSTREAM_LINK = re.compile(r"\[([^\]]+)\]\([\w./]*internals/upstream/[^)]*\)")
_TWIN_LINK = re.compile(r"(?m)^\[(中文|English)\]\(.*\)$")


def build(output: Path) -> None:
    """Write the English site into `output`, and the Chinese one into its folder zh.

    Raises:
        CalledProcessError: a link or an anchor is broken.
    """
    config = yaml.safe_load((HERE / "site.yml").read_text("utf-8"))
    chinese = config.pop("chinese")
    shutil.rmtree(output, ignore_errors=True)
    for language, target in ("en", output), ("zh", output / "zh"):
        with tempfile.TemporaryDirectory() as name:
            folder = Path(name)
            _stage(folder / "docs", language)
            own = config | {"theme": config["theme"] | {"language": language}}
            if language == "zh":
                own["nav"] = _translated(config["nav"], chinese)
            text = yaml.safe_dump(own, allow_unicode=True, sort_keys=False)
            (folder / "mkdocs.yml").write_text(text, "utf-8")
            env = os.environ | {"PYTHONPATH": str(ROOT)}
            command = [sys.executable, "-m", "zensical", "build", "--strict"]
            subprocess.run(command, cwd=folder, env=env, check=True)
            shutil.copytree(folder / "site", target)


def _place(file: Path) -> Path:
    """Return the path of a file in the site; a Chinese page has that of its English twin."""
    file = file.with_name(file.name.replace(".zh.", "."))
    if file.parent == ROOT and file.name in _TOP:
        return Path(_TOP[file.name])
    return Path(os.path.relpath(file, _DOCS))


def _stage(folder: Path, language: str) -> None:
    """Copy the pages of one language; English ones fill in where there is no Chinese twin."""
    shutil.copytree(HERE / "theme", folder / "theme")
    if language == "en":
        # Each site searches only its own pages, so Chinese queries find this page of links.
        shutil.copy(HERE / "chinese.md", folder)
    for file in [*(ROOT / name for name in _TOP), *_DOCS.rglob("*.*")]:
        if ".zh" in file.suffixes or file.parent.name == "upstream":
            continue
        target, twin = folder / _place(file), file.with_suffix(".zh.md")
        target.parent.mkdir(parents=True, exist_ok=True)
        if file.suffix == ".md":
            target.write_text(_page(twin if language == "zh" and twin.exists() else file, language))
        else:
            shutil.copy(file, target)


def _page(file: Path, language: str) -> str:
    """Return a page whose links lead to the places in the site."""
    place = _place(file)

    def moved(link: re.Match[str]) -> str:
        target = Path(os.path.normpath(file.parent / link[0]))
        if (
            language == "zh"
            and ".zh" not in target.suffixes
            and target.with_suffix(".zh.md").exists()
        ):
            return _in_other_language(place, _place(target), language)  # its anchors are English
        return os.path.relpath(_place(target), place.parent)

    def twin(link: re.Match[str]) -> str:
        other = _in_other_language(place, place, language)
        return f'<a class="language" href="{other}">{link[1]}</a>'

    text = _UPSTREAM_LINK.sub(r"\1", file.read_text("utf-8"))
    text = _LINK.sub(moved, _TWIN_LINK.sub(twin, text))
    settings = "---\nsearch: {exclude: true}\n---\n" if _NOT_SEARCHED.match(str(place)) else ""
    return settings + text


def _in_other_language(page: Path, target: Path, language: str) -> str:
    other = Path("zh" if language == "en" else "..") / target.with_suffix(".html")
    return "../" * (len(page.parts) - 1) + str(other)


def _translated(nav: Any, titles: dict[str, str]) -> Any:
    if isinstance(nav, list):
        return [_translated(item, titles) for item in nav]
    if isinstance(nav, dict):
        return {titles.get(title, title): _translated(item, titles) for title, item in nav.items()}
    return nav

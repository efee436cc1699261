"""The texts of all pages in English and Chinese, from `texts.toml`."""

import tomllib
from collections.abc import Callable
from functools import cache
from pathlib import Path

LANGUAGES = {"en": "English", "zh": "中文"}

Translate = Callable[..., str]


@cache
def catalogue() -> dict[str, dict[str, str]]:
    """Return name -> language -> text."""
    table = tomllib.loads(Path(__file__).with_name("texts.toml").read_text("utf-8"))
    return {name: dict(zip(LANGUAGES, texts, strict=True)) for name, texts in table.items()}


def translator(language: str) -> Translate:
    """Return a function that turns a name and the values in braces into a text.

    In English texts, `{s}` is the plural ending for `{count}`.
    """

    def translate(name: str, /, **values: object) -> str:
        is_one = str(values.get("count")).rpartition(" ")[2] == "1"
        return catalogue()[name][language].format(**values, s="" if is_one else "s")

    return translate


def preferred(accepted: str) -> str:
    """Return the language for a browser's Accept-Language header."""
    wanted = (part.split(";")[0].strip().lower()[:2] for part in accepted.split(","))
    return next((language for language in wanted if language in LANGUAGES), "en")

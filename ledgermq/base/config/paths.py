"""Paths in configuration files."""

import os
import re
from pathlib import Path

VARIABLE = re.compile(r"\$\{?\w")
_SUSPICIOUS = re.compile(rf"{VARIABLE.pattern}|[\"']")


def path_of(text: str) -> Path:
    """Return the path for a configured text, with ~ and environment variables expanded.

    If a file or a non-empty folder has the literal name, that is used: earlier versions and Java do
    not expand names.

    Raises:
        ValueError: the text is probably a mistake. The error text continues a sentence that begins
            with the key.
    """
    if "\0" in text:
        raise ValueError("contains a null character, which no path may. Remove it")
    if _is_in_use(Path(text)):
        return Path(text)
    if text[:1] in {'"', "'"}:
        raise ValueError(f"is {text}, and quotes are part of a value here. Write it without them")
    replaced = os.path.expandvars(text.replace("${user.home}", "~"))
    if VARIABLE.search(replaced):
        raise ValueError(f"is {text}, with a variable that is not set here. Write the path in full")
    try:
        path = Path(replaced).expanduser()
        os.fsencode(path)
    except RuntimeError as e:
        raise ValueError(f"is {text}, and there is no such user here. Write it in full") from e
    except UnicodeEncodeError as e:
        raise ValueError(
            f"is {text!a}, not a valid file name in this locale. Set LC_ALL=C.UTF-8"
        ) from e
    return path


def _is_in_use(path: Path) -> bool:
    """Whether a component with a variable or a quote exists under its literal name."""
    named = next((p for p in (path, *path.parents) if _SUSPICIOUS.search(p.name)), None)
    return named is not None and (named.is_file() or (named.is_dir() and any(named.iterdir())))

"""Reads and writes small YAML files; a value is the text that is written there."""

import os
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from ledgermq.base.config.properties import NOT_UTF8, check_utf8, decode
from ledgermq.base.errors import CallerError, why_unreadable
from ledgermq.base.flush import flush_to_disk, replace_durably

# After these words PyYAML quotes the file: a secret key that begins with * or ! is one of them.
_QUOTING = re.compile(r"(alias|handle) .*")


def read_yaml(path: Path) -> dict[str, Any]:
    """Read a file with names and values; an empty one gives {}.

    Raises:
        CallerError: it cannot be read; the text names the line, and quotes nothing of a file that
            has secrets.
    """
    try:
        return parse_yaml(path.read_bytes(), str(path))
    except OSError as e:
        reason = why_unreadable(e, "Correct the path")
        raise CallerError(f"{path}: cannot be read: {reason}") from e


def parse_yaml(data: bytes, source: str) -> dict[str, Any]:
    """Parse the bytes of a file; `source` is its name in errors. Raises as `read_yaml`."""
    import yaml  # noqa: PLC0415 (slow, and few programs need it)

    text = decode(data)
    if "\0" in text:  # UTF-16, or damage: not even a comment of YAML may have it
        check_utf8(text, source, text.count("\n", 0, text.index("\0")) + 1)
    # PyYAML refuses other encodings in comments, too. So it gets a letter for each such byte.
    readable, replaced = NOT_UTF8.subn("x", text)
    try:
        for token in yaml.scan(readable, yaml.BaseLoader) if replaced else ():
            start, end = token.start_mark, token.end_mark
            assert start
            assert end
            check_utf8(text[start.index : end.index], source, start.line + 1)
        # Without types: a key such as 012345678 stays what it is.
        found = yaml.load(readable, yaml.BaseLoader)
    except yaml.YAMLError as e:
        mark = getattr(e, "problem_mark", None)
        line = f":{mark.line + 1}" if mark else ""
        problem = _QUOTING.sub(r"\1", getattr(e, "problem", None) or "unreadable characters")
        raise CallerError(
            f"{source}{line}: not valid YAML: {problem}. Put a value with special characters in"
            " quotes"
        ) from None
    except ValueError, RecursionError:
        raise CallerError(f"{source}: not valid YAML") from None
    if found in (None, ""):
        return {}
    if not isinstance(found, dict):
        raise CallerError(f"{source}: not a file of `name: value` lines")
    return found


def write_yaml(path: Path, content: Mapping[str, Any]) -> None:
    """Replace a file; only its owner can read a new one. A crash leaves the old or the new file.

    Raises:
        OSError: the file cannot be written; it is unchanged.
    """
    import yaml  # noqa: PLC0415 (see above)

    path = path.resolve()  # a link stays
    mode = path.stat().st_mode & 0o777 if path.exists() else 0o600
    temporary = path.with_name(f"{path.name}.tmp")
    temporary.unlink(missing_ok=True)
    text = yaml.safe_dump(dict(content), sort_keys=False, allow_unicode=True)
    with open(os.open(temporary, os.O_CREAT | os.O_EXCL | os.O_WRONLY, mode), "wb") as file:  # noqa: PTH123 (of a descriptor)
        file.write(text.encode())
        file.flush()
        flush_to_disk(file.fileno())
    replace_durably(temporary, path)

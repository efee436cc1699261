"""Quotes users' text in the commands that messages print."""

import re
import shlex


def shell_word(text: str) -> str:
    """Quote text for a shell, in characters that a terminal or a page shows unchanged."""
    if text.isprintable() and "  " not in text:
        return shlex.quote(text)
    data = text.encode(errors="replace")
    escaped = re.sub(rb"[^\w.-]", lambda byte: b"\\%03o" % ord(byte[0]), data)
    return f"$'{escaped.decode()}'"

"""Makes texts of users safe for terminals and log files."""

import json
import re

# Characters that control a terminal, change the text direction, end a line for some programs, or
# cannot be encoded as UTF-8. A tab is safe.
_UNSAFE = re.compile("[\x00-\x08\x0a-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff]")


def printable(text: str) -> str:
    """Return the text on one line, with control characters escaped as in JSON."""
    return _UNSAFE.sub(lambda found: json.dumps(found[0])[1:-1], text)

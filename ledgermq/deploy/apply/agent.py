"""Runs the requests of `apply` on a machine, as root; the installer starts it and feeds it."""

import logging
import os
import sys
from contextlib import closing, suppress
from typing import get_type_hints

import msgspec

from ledgermq.base.errors import LedgerMQError
from ledgermq.tooling.processes import end_by_interrupt

from . import on_machine, watch
from .installer import REPLY

_MODULES = {"on_machine": on_machine, "watch": watch}


def _reply(line: str) -> tuple[str, object]:
    """Return the error, else "" and the result."""
    module, name, arguments = msgspec.json.decode(line)
    function = getattr(_MODULES[module], name)
    types = [hint for key, hint in get_type_hints(function).items() if key != "return"]
    try:
        return "", function(*map(msgspec.convert, arguments, types, strict=True))
    except (LedgerMQError, OSError) as e:
        return str(e) or repr(e), None


def main() -> None:
    """Serve until the input ends."""
    logging.basicConfig(format="%(message)s")
    end_by_interrupt()
    # All other output goes to stderr, which the operator sees.
    with os.fdopen(os.dup(1), "wb") as replies, suppress(KeyboardInterrupt), closing(watch):
        os.dup2(2, 1)
        for line in sys.stdin:
            replies.write(f"\n{REPLY}".encode() + msgspec.json.encode(_reply(line)) + b"\n")
            replies.flush()


if __name__ == "__main__":
    main()

"""The versions of Python whose incremental garbage collector pauses a large server.

That collector visits old objects in every collection, whatever `process/collector.py` sets.
"""

import sys
import sysconfig
from typing import Final

FIRST_FIXED: Final = (3, 14, 5)
WHAT_TO_DO: Final = (
    "Its garbage collector pauses a server with thousands of clients for tens of milliseconds."
    " Install ledgermq with Python 3.14.5 or newer"
)


def pausing_version() -> str:
    """Return the version of this Python if it has that collector, else ""."""
    version = tuple(sys.version_info[:3])
    pauses = version < FIRST_FIXED and not sysconfig.get_config_var("Py_GIL_DISABLED")
    return ".".join(map(str, version)) if pauses else ""


def warnings() -> list[str]:
    """Return the warning of a server that starts in such a Python."""
    return [f"this is Python {version}. {WHAT_TO_DO}"] if (version := pausing_version()) else []

"""Imports the module of a command when the command is called."""

import gc
import sys
from importlib import import_module
from typing import Any


def imported(place: str) -> Any:
    """Return the object at a place such as "admin.commands.topic:topic_list"."""
    module, _, name = f"ledgermq.{place}".partition(":")
    if module not in sys.modules and gc.isenabled():
        # Modules live until the end, so the garbage collector would visit them in vain.
        gc.disable()
        try:
            import_module(module)
            gc.freeze()
        finally:
            gc.enable()
    return getattr(import_module(module), name)

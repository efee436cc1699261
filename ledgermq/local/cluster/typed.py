"""Commands in messages, as the reader can type them in this folder."""

import os
import shlex
import shutil
import sysconfig
from pathlib import Path

from .settings import Settings, default_folder

# fast-try.sh and the scripts in bin/ set it, because their readers type those.
_CHECKOUT = "LEDGERMQ_CHECKOUT"


def own_name() -> str:
    """Return the name under which `ledgermq` was called."""
    return "fast-try.sh" if _CHECKOUT in os.environ else "ledgermq"


def usage() -> str:
    """Return the help of `ledgermq`."""
    text = (Path(__file__).parents[1] / "usage.txt").read_text("utf-8")
    return text.replace("PROGRAM", own_name()).rstrip()


def program(name: str) -> str:
    """Return how to call "ledgermq", "mqadmin" or another command of the package."""
    if checkout := os.environ.get(_CHECKOUT):
        path = own_name() if name == "ledgermq" else f"bin/{name}"
        return f"./{path}" if Path.cwd() == Path(checkout) else f'"{checkout}/{path}"'
    installed = Path(sysconfig.get_path("scripts"), name)
    found = shutil.which(name)
    return name if found and Path(found) == installed else shlex.quote(str(installed))


def next_command(settings: Settings, *words: str) -> str:
    """Return a command on the cluster of these settings."""
    elsewhere = settings.folder != default_folder()
    prefix = f'STORE_ROOT="{settings.folder}" ' if elsewhere else ""
    return f"{prefix}{program('ledgermq')} {' '.join(words)}"

"""Runs a program of the operating system, such as `openssl`, with a time limit."""

import subprocess
from pathlib import Path
from typing import Final

# A program such as `openssl` is ended after this time.
TOOL_S: Final = 30.0


def output_of(*words: str | Path, check: bool = False) -> str:
    """Return what a program prints; with `check`, it must exit with 0.

    Raises:
        OSError: it cannot be started, has failed, or has not ended in time (`TimeoutError`).
    """
    try:
        done = subprocess.run(
            words, capture_output=True, text=True, errors="replace", timeout=TOOL_S, check=check
        )
    except subprocess.TimeoutExpired:
        raise TimeoutError(f"{words[0]} has not ended within {TOOL_S:g} s") from None
    except subprocess.CalledProcessError as e:
        raise OSError(str(e)) from e
    return done.stdout.strip()

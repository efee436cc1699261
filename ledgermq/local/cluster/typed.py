"""Commands in messages, as the reader can type them in this folder."""

from pathlib import Path

from ledgermq.tooling.command_line import own_name, program

from .settings import Settings, default_folder


def usage() -> str:
    """Return the help of `ledgermq`."""
    text = (Path(__file__).parents[1] / "usage.txt").read_text("utf-8")
    return text.replace("PROGRAM", own_name()).rstrip()


def next_command(settings: Settings, *words: str) -> str:
    """Return a command on the cluster of these settings."""
    elsewhere = settings.folder != default_folder()
    prefix = f'STORE_ROOT="{settings.folder}" ' if elsewhere else ""
    return f"{prefix}{program('ledgermq')} {' '.join(words)}"

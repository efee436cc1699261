"""The type of every duration that a command of our own takes."""

import re
from typing import Final, override

import click

_PER_SECOND: Final = {"ms": 1000, "s": 1}
_DURATION: Final = re.compile(r"(\d{1,9}(?:\.\d*)?|\.\d+)(ms|s)?", re.ASCII)


class Duration(click.FloatRange):
    """Converts 60, 60s, 1.5s or 500ms to seconds; a number without a unit means seconds."""

    name = "time"

    @override
    def convert(
        self, value: object, param: click.Parameter | None, ctx: click.Context | None
    ) -> float:
        if found := _DURATION.fullmatch(str(value)):
            seconds = float(found[1]) / _PER_SECOND[found[2] or "s"]
            if (self.min or 0) <= seconds <= (self.max or seconds):
                return seconds
        limits = f"from {self.min} to {self.max:g} s" if self.max else f"of at least {self.min} s"
        raise click.BadParameter(
            f"{value!r} is not a time {limits}. Give seconds, as in 3 or 3s, or milliseconds, as"
            " in 1500ms.",
            ctx,
            param,
        )
